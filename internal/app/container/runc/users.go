package runc

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"

	"github.com/moby/sys/user"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// Users is a range of the host's users that a container has for itself: its root is the
// first one.
type Users struct {
	First uint32 `json:"first"`
}

const (
	// UsersEach is how many users a container has.
	UsersEach = 1 << 16
	// firstUser begins what containers get: above the users of machines' guests
	// (runtime/confine), below what systemd gives to nobody (UIDS-GIDS.md).
	firstUser  = 0x7100_0000
	userRanges = (0x8000_0000 - firstUser) / UsersEach
	// sandboxRanges are the first ranges, which package sandbox uses. They keep their numbers,
	// because containers that an earlier version started hold locks by number.
	sandboxRanges = 256
)

// TakeUsers finds a range that no other container of this server has. It has it as long as
// the file is open: the kernel knows who has which, by locks on a file that all share.
func TakeUsers(path, id string) (Users, *os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return Users{}, nil, fmt.Errorf("choosing the container's users: %w", err)
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // never fails
	const usable = userRanges - sandboxRanges
	for i := range uint32(usable) {
		n := sandboxRanges + (h.Sum32()%usable+i)%usable
		err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(n), Len: 1})
		if err == nil {
			return Users{First: firstUser + n*UsersEach}, f, nil
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EACCES) {
			break
		}
	}
	return Users{}, nil, errors.Join(fmt.Errorf("choosing the container's users: %w", err), f.Close())
}

// FindUser finds whom a program in an image runs as.
func FindUser(root, name string) (specs.User, error) {
	dir, err := os.OpenRoot(root)
	if err != nil {
		return specs.User{}, fmt.Errorf("looking for user %q: %w", name, err)
	}
	defer dir.Close()
	// Most images have these files; who is named by numbers needs none.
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
	if found.Uid >= UsersEach || found.Gid >= UsersEach {
		return specs.User{}, fmt.Errorf("user %q: numbers go up to %d", name, UsersEach-1)
	}
	who := specs.User{UID: uint32(found.Uid), GID: uint32(found.Gid)}
	for _, g := range found.Sgids {
		if g >= 0 && g < UsersEach {
			who.AdditionalGids = append(who.AdditionalGids, uint32(g))
		}
	}
	return who, nil
}

// openRegular opens a file that a program in the container may have replaced, such as by a
// pipe that nobody writes to.
func openRegular(dir *os.Root, name string) (*os.File, error) {
	f, err := dir.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	about, err := f.Stat()
	if err == nil && !about.Mode().IsRegular() {
		err = errors.New("no regular file")
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Give makes what a program reads and writes its user's, who may open it again by
// /dev/stdout.
func (u Users) Give(who specs.User, files ...*os.File) error {
	for _, f := range files {
		about, err := f.Stat()
		if err == nil && about.Mode()&os.ModeNamedPipe != 0 { // else it may be the host's /dev/null
			err = f.Chown(int(u.First+who.UID), int(u.First+who.GID))
		}
		if err != nil {
			return fmt.Errorf("giving the program its output: %w", err)
		}
	}
	return nil
}
