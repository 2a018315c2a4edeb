package runc

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"os"
	"slices"

	"github.com/moby/sys/user"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/runopts"
)

// Users is a range of host user IDs that is reserved for one container. The container's root maps
// to the first ID.
type Users struct {
	First uint32 `json:"first"`
	// Large maps the container's IDs from RangeSize upwards. See LargeIDs.
	Large []specs.LinuxIDMapping `json:"large,omitempty"`
}

const (
	// RangeSize is the number of user IDs per container.
	RangeSize = runopts.MaxID + 1
	// firstUser is the lowest host user ID given to containers. It is above the IDs that package
	// confine uses for machines. All container ID ranges stay below the IDs that systemd leaves
	// unassigned (see systemd's UIDS-GIDS.md).
	firstUser = 0x7100_0000
	// userRanges omits the last range below 1<<31, which contains cephmount.ClientGroup.
	userRanges = (0x8000_0000-firstUser)/RangeSize - 1
	// reservedRanges is the number of user ID ranges that containers do not get. The lowest 256 belong to package
	// sandbox, and the next one to Xen's device models (package install).
	reservedRanges = 257
)

// AllocateUsers reserves a range of host user IDs that no other container on this server uses, and a
// second range if the container has large IDs. Each reservation is a byte-range lock on a shared
// file, and lasts until the returned file is closed.
func AllocateUsers(path, id string, large ...uint32) (u Users, _ *os.File, _ error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return Users{}, nil, fmt.Errorf("allocate user ID range: %w", err)
	}
	var second uint32
	if u.First, err = lockRange(f, id, 0); err == nil && len(large) > 0 {
		second, err = lockRange(f, id, u.First)
	}
	if err != nil {
		return Users{}, nil, errors.Join(fmt.Errorf("allocate user ID range: %w", err), f.Close())
	}
	for i, inside := range large {
		u.Large = append(u.Large, specs.LinuxIDMapping{ContainerID: inside, HostID: second + uint32(i), Size: 1})
	}
	return u, f, nil
}

// lockRange locks a free range other than the one that starts at held, and returns its first ID.
func lockRange(f *os.File, id string, held uint32) (first uint32, err error) {
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // never fails
	const usable = userRanges - reservedRanges
	for i := range uint32(usable) {
		n := reservedRanges + (h.Sum32()%usable+i)%usable
		if first = firstUser + n*RangeSize; first == held {
			continue
		}
		err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(n), Len: 1})
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EACCES) {
			break
		}
	}
	return first, err
}

// FindUser resolves a USER or USER:GROUP name in the image at root. As in Docker, the
// supplementary groups include the primary group and the given groups.
func FindUser(root, name string, groups ...string) (specs.User, error) {
	dir, err := os.OpenRoot(root)
	if err != nil {
		return specs.User{}, fmt.Errorf("look up user %q: %w", name, err)
	}
	defer dir.Close()
	// Most images have /etc/passwd and /etc/group, but numeric IDs work without them.
	var passwd, group io.Reader
	if f, err := openRegular(dir, "etc/passwd"); err == nil {
		defer f.Close()
		passwd = f
	}
	if f, err := openRegular(dir, "etc/group"); err == nil {
		defer f.Close()
		group = f
	}
	found, err := user.GetExecUser(name, nil, passwd, group)
	if err != nil {
		return specs.User{}, fmt.Errorf("the image has no user %q: %w", name, err)
	}
	if uint(found.Uid) > math.MaxInt32 || uint(found.Gid) > math.MaxInt32 {
		return specs.User{}, fmt.Errorf("user %q: IDs must not exceed %d", name, math.MaxInt32)
	}
	who := specs.User{UID: uint32(found.Uid), GID: uint32(found.Gid)}
	added, err := findGroups(dir, groups)
	if err != nil {
		return specs.User{}, fmt.Errorf("look up additional groups in the image: %w", err)
	}
	for _, g := range slices.Concat([]int{found.Gid}, found.Sgids, added) {
		if g >= 0 && g <= math.MaxInt32 && !slices.Contains(who.AdditionalGids, uint32(g)) {
			who.AdditionalGids = append(who.AdditionalGids, uint32(g))
		}
	}
	return who, nil
}

// findGroups resolves group names and numbers in an image.
func findGroups(image *os.Root, names []string) ([]int, error) {
	var group io.Reader
	if f, err := openRegular(image, "etc/group"); err == nil {
		defer f.Close()
		group = f
	}
	return user.GetAdditionalGroups(names, group)
}

// openRegular opens a regular file. A process in the container may have replaced the file, for
// example with a FIFO that would block forever.
func openRegular(dir *os.Root, name string) (*os.File, error) {
	f, err := dir.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	about, err := f.Stat()
	if err == nil && !about.Mode().IsRegular() {
		err = errors.New("not a regular file")
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Chown makes a process's Unix user the owner of the process's stdio pipes, so that the process can
// reopen them through /dev/stdout.
func (u Users) Chown(who specs.User, files ...*os.File) error {
	for _, f := range files {
		about, err := f.Stat()
		if err == nil && about.Mode()&os.ModeNamedPipe != 0 { // only pipes, because any other file may be the host's /dev/null
			err = f.Chown(u.HostID(who.UID), u.HostID(who.GID))
		}
		if err != nil {
			return fmt.Errorf("chown stdio pipe: %w", err)
		}
	}
	return nil
}
