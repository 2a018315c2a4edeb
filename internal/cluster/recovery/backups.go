package recovery

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Backups takes backups of the catalog, periodically and on request. All fields are required.
type Backups struct {
	// Session returns the session of the running server, or an error if it is not running.
	Session func() (*etcd.Session, error)
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// Confined reports whether this server lacks the vote role.
	Confined func() bool
	// NoRoom reports whether the file system of Dir is full.
	NoRoom func() bool
	Dir    identity.Dir
	// Now is the wall clock.
	Now func() time.Time
	Log *slog.Logger
}

// This file: the copies of the catalog that every server keeps by itself, voter or
// not, for `argon cluster recover`.

const (
	copyEvery = time.Hour
	// copySpread spreads the servers' copies, so that they don't all ask at once.
	copySpread = 5 * time.Minute
	// copyPause is the least time between two copies, whatever changes; a change
	// of the servers is copied after it.
	copyPause = 10 * time.Second
	// copyLook is how long each server of the cluster puts that off: in a large one some server's
	// record always changes, and a copy has hundreds of MiB.
	copyLook = 100 * time.Millisecond
	// keptHourly newest copies are kept, and the newest of each of keptDaily days;
	// no more than keptBytes, but two at least.
	keptHourly, keptDaily = 24, 7
	keptBytes             = 256 << 20
	copyTimeout           = 2 * time.Minute
	// copiesHourly is how many the servers that hold only a part of the catalog take in
	// an hour, all together: a copy is of everything, and there may be thousands of them.
	copiesHourly = 50
	copySuffix   = ".catalog"
)

// Run takes copies of the catalog into this server's directory until ctx
// ends: at the start, each hour, and soon after the servers have changed. Those that
// hold only a part of the catalog take turns; see copiesHourly.
func (b *Backups) Run(ctx context.Context, view *catalog.View) error {
	trouble := loop.ErrorLog{Log: b.Log, Message: "the catalog can't be copied; trying again"}
	copied, pause := "", copyPause
	for ctx.Err() == nil {
		st := view.State()
		if st != nil && st.Of != "" && copied == "" {
			untilDifferent(ctx, view, serversIn(st), rand.N(copyInterval(st)))
			st = view.State()
		}
		if st != nil {
			now := serversIn(st)
			if trouble.Report(ctx, b.TakeCopy(ctx)) {
				now = ""
			}
			copied, pause = now, max(copyPause, time.Duration(st.Servers.Len())*copyLook)
		}
		if err := backoff.Sleep(ctx, pause); err != nil {
			return nil
		}
		if copied != "" {
			untilDifferent(ctx, view, copied, copyInterval(st)-rand.N(copySpread))
		}
	}
	return nil
}

// copyInterval is the time between two copies of one server.
func copyInterval(st *catalog.State) time.Duration {
	if st == nil || st.Of == "" {
		return copyEvery
	}
	return max(copyEvery, copyEvery*time.Duration(st.Servers.Len())/copiesHourly)
}

// untilDifferent waits until the servers are others than those that were copied, or
// for so long.
func untilDifferent(ctx context.Context, view *catalog.View, copied string, most time.Duration) {
	t := time.NewTimer(most)
	defer t.Stop()
	for {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindCluster)
		st := view.State()
		if st == nil || serversIn(st) != copied {
			return
		}
		select {
		case <-changed:
		case <-t.C:
			return
		case <-ctx.Done():
			return
		}
		_ = backoff.Sleep(ctx, time.Duration(st.Servers.Len())*copyLook)
	}
}

// serversIn is which servers there are, and by which certificates; always the same of a
// part of the catalog.
func serversIn(st *catalog.State) string {
	if st.Of != "" {
		return st.Of
	}
	var all []string
	for id, s := range st.Servers.All() {
		all = append(all, id+s.GetCertificateSerial()+s.GetAddress())
	}
	slices.Sort(all)
	return fmt.Sprint(st.Cluster.GetIncarnation(), strings.Join(all, " "))
}

// TakeCopy takes one copy, and deletes old ones.
func (b *Backups) TakeCopy(ctx context.Context) error {
	p, err := b.Session()
	if err != nil {
		return err
	}
	if b.NoRoom() {
		return fmt.Errorf("copy the catalog into %s: %w", b.Dir.Backups(), unix.ENOSPC)
	}
	if err := os.MkdirAll(b.Dir.Backups(), 0o700); err != nil {
		return fmt.Errorf("make the directory of the catalog's copies: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	now := b.Now()
	path := filepath.Join(b.Dir.Backups(), now.UTC().Format(identity.TimeFormat)+copySuffix)
	if b.Confined() {
		err = b.askCopy(ctx, path)
	} else {
		_, err = writeCopy(ctx, p.Client, path, now, false)
	}
	if err != nil {
		return err
	}
	all, err := ListCopies(b.Dir)
	if err != nil {
		return err
	}
	for _, c := range superfluous(all) {
		if err := os.Remove(c.Path); err != nil {
			return fmt.Errorf("delete an old copy of the catalog: %w", err)
		}
	}
	return nil
}

// askCopy has a voter take the copy: a server that never votes gets none with the cluster's keys in it.
func (b *Backups) askCopy(ctx context.Context, path string) error {
	why := errors.New("no voter is known")
	for _, s := range b.Identity().ShuffledVoters() {
		if why = b.askCopyOf(ctx, s, path); why == nil {
			return nil
		}
	}
	return fmt.Errorf("have a voter copy the catalog: %w", why)
}

func (b *Backups) askCopyOf(ctx context.Context, s identity.Endpoint, path string) (err error) {
	voter, done := s.Client(b.ClientTLS(s.ServerID))
	defer done()
	stream, err := voter.BackupCluster(ctx, connect.NewRequest(&argonv1.BackupClusterRequest{}))
	if err != nil {
		return err
	}
	defer stream.Close()
	out, err := renameio.NewPendingFile(path, renameio.WithPermissions(0o600))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Cleanup()) }()
	for stream.Receive() {
		if _, err := out.Write(stream.Msg().GetData()); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	return out.CloseAtomicallyReplace()
}

// storedCopy is one in the directory.
type storedCopy struct {
	Path string
	size int64
	head CopyHead
}

// compare orders copies by what is in them, not by a clock.
func (c CopyHead) compare(o CopyHead) int {
	return cmp.Or(cmp.Compare(c.Incarnation, o.Incarnation), cmp.Compare(c.Revision, o.Revision))
}

// ListCopies are those that can be read, the newest first.
func ListCopies(d identity.Dir) ([]storedCopy, error) {
	entries, err := os.ReadDir(d.Backups())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the catalog's copies: %w", err)
	}
	var all []storedCopy
	for _, e := range entries {
		path := filepath.Join(d.Backups(), e.Name())
		if strings.HasPrefix(e.Name(), ".copying-") { // a crash left it, or it is being made
			continue
		}
		head, err := readCopyHead(path)
		info, statErr := e.Info()
		if err != nil || statErr != nil {
			continue
		}
		all = append(all, storedCopy{Path: path, size: info.Size(), head: head})
	}
	slices.SortStableFunc(all, func(a, b storedCopy) int { return b.head.compare(a.head) })
	return all, nil
}

// superfluous are the copies to delete, of all, the newest first.
func superfluous(all []storedCopy) []storedCopy {
	var drop []storedCopy
	var bytes int64
	days := map[string]bool{}
	for i, c := range all {
		day := c.head.Taken.UTC().Format(time.DateOnly)
		first := !days[day]
		days[day] = true
		keep := i < keptHourly || first && len(days) <= keptDaily
		if keep && (i < 2 || bytes+c.size <= keptBytes) {
			bytes += c.size
			continue
		}
		drop = append(drop, c)
	}
	return drop
}

// ClearCopying removes what a crash left half-made.
func ClearCopying(d identity.Dir) error {
	for _, pattern := range []string{filepath.Join(d.Backups(), ".copying-*"), d.Path(".backup-*")} {
		left, err := filepath.Glob(pattern)
		if err != nil {
			return err
		}
		for _, path := range left {
			if err := os.RemoveAll(path); err != nil {
				return fmt.Errorf("clear the copies of the catalog: %w", err)
			}
		}
	}
	return nil
}
