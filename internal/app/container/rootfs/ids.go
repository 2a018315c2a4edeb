package rootfs

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/filetree"
)

// idSet collects the user and group IDs of an image that lie outside a container's ordinary range.
type idSet []uint32

func (s *idSet) add(ids ...int) {
	for _, id := range ids {
		if id >= runc.RangeSize && id <= math.MaxInt32 && len(*s) < runc.MaxLargeIDs && !slices.Contains(*s, uint32(id)) {
			*s = append(*s, uint32(id))
		}
	}
}

// largeIDs returns the large IDs of an unpacked image's accounts, followed by those of its files.
func largeIDs(root string, owners idSet) (ids idSet, err error) {
	passwd, passwdErr := readAccounts(root, "/etc/passwd")
	group, groupErr := readAccounts(root, "/etc/group")
	// The runtime reports a malformed file if it needs the file.
	_, _ = user.ParsePasswdFilter(bytes.NewReader(passwd), func(u user.User) bool { ids.add(u.Uid, u.Gid); return false })
	_, _ = user.ParseGroupFilter(bytes.NewReader(group), func(g user.Group) bool { ids.add(g.Gid); return false })
	for _, id := range owners {
		ids.add(int(id))
	}
	return ids, cmp.Or(passwdErr, groupErr)
}

// readAccounts reads the start of an account database, if the image has it. It rejects a FIFO, on
// which runc would block forever.
func readAccounts(root, name string) ([]byte, error) {
	f, err := filetree.OpenIn(root, name, os.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return nil, nil // missing, or a broken symlink
	}
	defer f.Close()
	switch about, err := f.Stat(); {
	case err != nil || about.IsDir():
		return nil, err
	case !about.Mode().IsRegular():
		return nil, fmt.Errorf("invalid image: %s is not a regular file", name)
	}
	return io.ReadAll(io.LimitReader(f, maxMetadataBytes))
}
