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

// The shim delegates container creation to the setup helper (package setup), which needs several
// times as much memory as the shim. The helper keeps running only if there are volumes to serve.

// SetupFD is the setup helper's file descriptor for its connection to the shim.
const SetupFD = 3

// CreateRequest asks the setup helper to create the container. The attached files are the
// ShimConfig and the main process's stdout and stderr.
type CreateRequest struct {
	Dir   string     `json:"dir"`
	Users runc.Users `json:"users"`
	// OwnsNetwork is true if the container must join the user namespace that owns the shim's network
	// namespace.
	OwnsNetwork bool `json:"owns_network,omitempty"`
}

// SetupResponse is the setup helper's reply. The reply to a CreateRequest has up to two attached
// file descriptors. The first is the directory that holds Spec.Files. The second is the main
// process's terminal, if it has one.
type SetupResponse struct {
	// Error is the cause of a failure, or empty on success.
	Error string `json:"error,omitempty"`
	// PID identifies the main process, which is waiting to be started. User is the user that it
	// runs as.
	PID  int        `json:"pid,omitempty"`
	User specs.User `json:"user,omitzero"`
	// ServesVolumes is true if the helper keeps serving the container's volumes or CephFS mounts until
	// the connection is closed.
	ServesVolumes bool `json:"stays,omitempty"`
	// Warnings describe options that could not be applied in full. They go to the container's log.
	Warnings []string `json:"warnings,omitempty"`
}

// VolumeRequest asks a running setup helper to grow or flush volumes. The reply is a SetupResponse.
type VolumeRequest struct {
	// Volume is the Mount.Source of the volume to grow, and Bytes is its new size.
	Volume string `json:"volume"`
	Bytes  int64  `json:"bytes"`
	// Sync flushes all volumes instead.
	Sync bool `json:"sync,omitempty"`
	// Check changes nothing, and fails with the cause if the helper has killed the container.
	Check bool `json:"check,omitempty"`
}

// setupHelper is the shim's handle to the setup helper process.
type setupHelper struct {
	conn link.Conn
	// servesVolumes is true if the container has volumes.
	servesVolumes bool
	exited        chan struct{}

	mu sync.Mutex // serializes requests
}

// create runs the setup helper to create the container, without starting its main process.
func (k *shimState) create(dir string, o ShimConfig) (*setupHelper, error) {
	conn, theirs, err := link.Pair()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(o.SetupCommand[0], o.SetupCommand[1:]...)
	cmd.Stderr, cmd.ExtraFiles = k.log, []*os.File{theirs} // the child receives this file as descriptor SetupFD
	err = cmd.Start()
	_ = theirs.Close()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start setup helper: %w", err), conn.Close())
	}
	u := &setupHelper{conn: conn, exited: make(chan struct{})}
	failed := make(chan error, 1)
	go func() { // This goroutine ends when the helper exits, which setupHelper.close ensures.
		failed <- cmd.Wait()
		close(u.exited)
	}()
	made, err := k.requestCreate(u, dir, o)
	if err != nil {
		u.close()
		if werr := <-failed; werr != nil {
			err = fmt.Errorf("create container: %w", werr) // the log has the details
		}
		return nil, err
	}
	for _, warning := range made.Warnings {
		k.out.write(Shim, warning)
	}
	if u.servesVolumes = made.ServesVolumes; !u.servesVolumes {
		<-u.exited
	}
	return u, nil
}

// requestCreate sends the CreateRequest to the setup helper and adopts the resulting container.
func (k *shimState) requestCreate(u *setupHelper, dir string, o ShimConfig) (made SetupResponse, err error) {
	configFile, err := link.File(o)
	if err != nil {
		return made, err
	}
	defer configFile.Close()
	stdout, stderr, err := k.out.pipes()
	if err != nil {
		return made, err
	}
	err = u.conn.Send(CreateRequest{Dir: dir, Users: k.users, OwnsNetwork: k.ownsNetwork}, configFile, stdout, stderr)
	link.CloseAll([]*os.File{stdout, stderr})
	if err != nil {
		return made, err
	}
	files, err := u.conn.Receive(&made)
	if err == nil && made.Error != "" {
		err = errors.New(made.Error)
	}
	if err == nil && len(files) == 0 {
		err = errors.New("no terminal was allocated for the process")
	}
	if err == nil {
		k.main, err = os.FindProcess(made.PID)
	}
	if err != nil {
		link.CloseAll(files)
		return made, err
	}
	k.user, k.filesDir, k.files = made.User, files[0], placedFiles(o.Spec.Files)
	if len(files) > 1 && k.spec.System {
		err = k.holdOpen(files[1])
	}
	if len(files) > 1 && err == nil {
		k.console, err = k.out.openConsole(files[1])
	}
	return made, err
}

// grow expands a volume to its new size.
func (u *setupHelper) grow(volume string, bytes int64) error {
	if !u.servesVolumes {
		return errors.New("cannot grow volume: the container has no volumes")
	}
	return u.call(VolumeRequest{Volume: volume, Bytes: bytes})
}

// sync flushes the volumes, if any.
func (u *setupHelper) sync() error {
	if !u.servesVolumes {
		return nil
	}
	return u.call(VolumeRequest{Sync: true})
}

func (u *setupHelper) call(r VolumeRequest) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.conn.Send(r); err != nil {
		return err
	}
	var done SetupResponse
	if _, err := u.conn.Receive(&done); err != nil {
		return err
	}
	if done.Error != "" {
		return errors.New(done.Error)
	}
	return nil
}

// close makes the helper flush and unmount the volumes, and waits for it. The container must have
// exited.
func (u *setupHelper) close() {
	_ = u.conn.Close()
	<-u.exited
}
