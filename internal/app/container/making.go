package container

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file: the keeper has a program of its own make the container (maker/), which takes several
// times the memory of the keeper. It stays only if there are volumes to keep.

// MakerFD is the open file by which a maker and its keeper talk.
const MakerFD = 3

// Making is what a maker is asked for. Beside it are the Order in a file, and where the program's output
// and errors go.
type Making struct {
	Dir   string     `json:"dir"`
	Users runc.Users `json:"users"`
}

// Made is its answer. Beside it are the directory with the Spec's Files, and the program's terminal if
// it has one.
type Made struct {
	// Error is why the container could not be made; empty: it is.
	Error string `json:"error,omitempty"`
	// PID is that of the container's program, which waits for its start, and User whom it runs as.
	PID  int        `json:"pid,omitempty"`
	User specs.User `json:"user,omitzero"`
	// Stays: the maker keeps the container's volumes, until the connection is closed.
	Stays bool `json:"stays,omitempty"`
}

// Growth asks a maker that stays to let a Mount's Source be used in all its length. A Made follows.
type Growth struct {
	Volume string `json:"volume"`
	Bytes  int64  `json:"bytes"`
}

// maintenance is a maker as its keeper sees it.
type maintenance struct {
	conn link.Conn
	// stays: there are volumes.
	stays bool
	ended chan struct{}

	mu sync.Mutex // one question at a time
}

// make has the container made, up to its program's first instruction.
func (k *keeper) make(dir string, o Order) (*maintenance, error) {
	conn, theirs, err := link.Pair()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(o.Make[0], o.Make[1:]...)
	cmd.Stderr, cmd.ExtraFiles = k.log, []*os.File{theirs} // MakerFD
	err = cmd.Start()
	_ = theirs.Close()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("starting what makes the container: %w", err), conn.Close())
	}
	u := &maintenance{conn: conn, ended: make(chan struct{})}
	failed := make(chan error, 1)
	go func() { // ends with the program, which close sees to
		failed <- cmd.Wait()
		close(u.ended)
	}()
	made, err := k.order(u, dir, o)
	if err != nil {
		u.close()
		if werr := <-failed; werr != nil {
			err = fmt.Errorf("making the container: %w", werr) // and the log says why
		}
		return nil, err
	}
	if u.stays = made.Stays; !u.stays {
		<-u.ended
	}
	return u, nil
}

// order tells a maker what to make, and takes up what it has made.
func (k *keeper) order(u *maintenance, dir string, o Order) (made Made, err error) {
	told, err := link.File(o)
	if err != nil {
		return made, err
	}
	defer told.Close()
	stdout, stderr, err := k.out.pipes()
	if err != nil {
		return made, err
	}
	err = u.conn.Send(Making{Dir: dir, Users: k.users}, told, stdout, stderr)
	link.CloseAll([]*os.File{stdout, stderr})
	if err != nil {
		return made, err
	}
	files, err := u.conn.Receive(&made)
	if err == nil && made.Error != "" {
		err = errors.New(made.Error)
	}
	if err == nil && len(files) == 0 {
		err = errNoTerminal
	}
	if err == nil {
		k.main, err = os.FindProcess(made.PID)
	}
	if err != nil {
		link.CloseAll(files)
		return made, err
	}
	k.user, k.filesDir, k.files = made.User, files[0], placedFiles(o.Spec.Files)
	if len(files) > 1 {
		k.screen, err = k.out.show(files[1])
	}
	return made, err
}

// grow lets a volume be as large as it has become.
func (u *maintenance) grow(g Growth) error {
	if !u.stays {
		return errors.New("the container has no volumes")
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.conn.Send(g); err != nil {
		return err
	}
	var done Made
	if _, err := u.conn.Receive(&done); err != nil {
		return err
	}
	if done.Error != "" {
		return errors.New(done.Error)
	}
	return nil
}

// close has the volumes unmounted, with all that was written. The container must have ended.
func (u *maintenance) close() {
	_ = u.conn.Close()
	<-u.ended
}
