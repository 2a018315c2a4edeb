package support

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/logfile"
)

const readme = `Support bundle collected by %s at %s.

status.json            output of "argon status"
records/               the cluster's records, one JSON object per line, without secrets
servers/NAME/          diagnostics of each server:
  about.json           versions and daemon startup options
  argon.log            daemon and supervisor log
  metrics.txt          metrics in the Prometheus text format
  goroutines.txt       goroutine dump of the daemon
  heap.pprof           heap profile of the daemon: go tool pprof heap.pprof

Missing: %s
`

// Bundle writes the gzip-compressed tar archive of a support bundle. It is not safe for
// concurrent use.
type Bundle struct {
	gzip    *gzip.Writer
	tar     *tar.Writer
	dir     string
	now     time.Time
	missing []string
}

// NewBundle returns a Bundle that writes to w. Its files are in the directory dir and have the
// modification time now.
func NewBundle(w io.Writer, dir string, now time.Time) *Bundle {
	z := gzip.NewWriter(w)
	return &Bundle{gzip: z, tar: tar.NewWriter(z), dir: dir, now: now}
}

// Add adds a file to the bundle. The caller must already have removed sensitive information from
// data.
func (b *Bundle) Add(name string, data []byte) error {
	err := b.tar.WriteHeader(&tar.Header{Name: path.Join(b.dir, name), Mode: 0o600, Size: int64(len(data)), ModTime: b.now})
	if err != nil {
		return err
	}
	_, err = b.tar.Write(data)
	return err
}

// AddMissing lists an item as missing in the README, and returns the redacted entry.
func (b *Bundle) AddMissing(item, reason string) string {
	entry := item + ": " + string(logfile.Redact([]byte(strings.Join(strings.Fields(reason), " "))))
	entry = strings.ToValidUTF8(entry, "?")
	b.missing = append(b.missing, entry)
	return entry
}

// Close adds the README and completes the archive. It does not close the underlying writer.
func (b *Bundle) Close() error {
	missing := "nothing"
	if len(b.missing) > 0 {
		missing = "\n  " + strings.Join(b.missing, "\n  ")
	}
	text := fmt.Sprintf(readme, "`argon support`", b.now.UTC().Format(time.RFC3339), missing)
	return errors.Join(b.Add("README", []byte(text)), b.tar.Close(), b.gzip.Close())
}
