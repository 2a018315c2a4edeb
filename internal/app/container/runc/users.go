package runc

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io"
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
}

const (
	// RangeSize is the number of user IDs per container.
	RangeSize = runopts.MaxID + 1
	// firstUser is the lowest host user ID given to containers. It is above the IDs that package
	// confine uses for machines. All container ID ranges stay below the IDs that systemd leaves
	// unassigned (see systemd's UIDS-GIDS.md).
	firstUser  = 0x7100_0000
	userRanges = (0x8000_0000 - firstUser) / RangeSize
	// sandboxRanges is the number of user ID ranges that are reserved for package sandbox. These
	// are the lowest ranges.
	sandboxRanges = 256
)

// AllocateUsers reserves a range of host user IDs that no other container on this server uses. The
// reservation is a byte-range lock on a shared file, and lasts until the returned file is closed.
func AllocateUsers(path, id string) (Users, *os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return Users{}, nil, fmt.Errorf("allocate user ID range: %w", err)
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // never fails
	const usable = userRanges - sandboxRanges
	for i := range uint32(usable) {
		n := sandboxRanges + (h.Sum32()%usable+i)%usable
		err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(n), Len: 1})
		if err == nil {
			return Users{First: firstUser + n*RangeSize}, f, nil
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EACCES) {
			break
		}
	}
	return Users{}, nil, errors.Join(fmt.Errorf("allocate user ID range: %w", err), f.Close())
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
	if found.Uid >= RangeSize || found.Gid >= RangeSize {
		return specs.User{}, fmt.Errorf("user %q: IDs must not exceed %d", name, RangeSize-1)
	}
	who := specs.User{UID: uint32(found.Uid), GID: uint32(found.Gid)}
	added, err := findGroups(dir, groups)
	if err != nil {
		return specs.User{}, fmt.Errorf("look up additional groups in the image: %w", err)
	}
	for _, g := range slices.Concat([]int{found.Gid}, found.Sgids, added) {
		if g >= 0 && g < RangeSize && !slices.Contains(who.AdditionalGids, uint32(g)) {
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
			err = f.Chown(int(u.First+who.UID), int(u.First+who.GID))
		}
		if err != nil {
			return fmt.Errorf("chown stdio pipe: %w", err)
		}
	}
	return nil
}
