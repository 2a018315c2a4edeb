package fileserver

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Ganesha rewrites its recovery records at every start, and loses them if the volume is full. A
// reserve file holds space for them while the share runs.
const (
	reserveFile  = "reserve"
	reserveBytes = 8 << 20
)

// releaseReserve frees the reserved space. It must be called before Ganesha starts.
func (r recovery) releaseReserve() error {
	// XFS frees the blocks of a deleted file in the background, but those of a truncated one at once.
	if err := os.Truncate(filepath.Join(r.dir, reserveFile), 0); err != nil && !os.IsNotExist(err) {
		return err
	}
	return nil
}

// keepReserve reserves the space again once the grace period is over. If the volume is full, it
// retries until ctx is done.
func (r recovery) keepReserve(ctx context.Context) {
	for backoff.Sleep(ctx, graceSeconds*time.Second) == nil {
		f, err := os.OpenFile(filepath.Join(r.dir, reserveFile), os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			continue
		}
		err = unix.Fallocate(int(f.Fd()), 0, 0, reserveBytes)
		_ = f.Close() // nothing was written
		if err == nil {
			return
		}
	}
}
