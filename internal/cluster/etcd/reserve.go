package etcd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// reserveAhead is the disk space in bytes that is reserved for the growth of etcd's database.
const reserveAhead = 16 << 20

// ReserveFile preallocates disk space for the database file of this server's etcd. That file is
// sparse, so a write to it can fail on a full disk. etcd would then exit the process.
func (s *Member) ReserveFile() error {
	s.mu.Lock()
	runs, data := s.etcd != nil, s.data
	s.mu.Unlock()
	if !runs {
		return nil
	}
	path := filepath.Join(data, "member", "snap", "db")
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("reserve disk space for etcd: %w", err)
	}
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return fmt.Errorf("reserve disk space for etcd: %w", err)
	}
	if st.Blocks*512 >= st.Size+reserveAhead/2 {
		return nil
	}
	err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, st.Size+reserveAhead)
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("reserve disk space for etcd: %w", err)
	}
	return nil
}
