package guestinit

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// Run boots the machine, runs its app and powers off. It does not return.
func Run() {
	fmt.Println("argon:", run())
	// Kill all remaining processes so that nothing writes during the sync.
	_ = unix.Kill(-1, unix.SIGKILL)
	unix.Sync()
	_ = unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	select {}
}

// run sets up the machine and runs the app. The returned error describes the failure or how the app
// exited.
func run() error {
	if err := mountKernel("/"); err != nil {
		return err
	}
	initial, err := os.OpenRoot("/") // the initramfs is unreachable by path after enterRoot
	if err != nil {
		return err
	}
	if err := loadDrivers(initial, initconfig.Drivers); err != nil {
		return err
	}
	own, err := ownOrder("/order.json")
	if err != nil {
		return err
	}
	about, err := readSeed()
	if err != nil {
		return err
	}
	if err := enterRoot("/dev/vda1"); err != nil {
		return err
	}
	o := own.With(about.order)
	who, err := userOf(o.User)
	if err != nil {
		return err
	}
	if err := mountVolumes(o.Mounts, who, initial); err != nil {
		return err
	}
	if err := errors.Join(initial.RemoveAll(initconfig.XFSDrivers), initial.RemoveAll(initconfig.EmptyFiles), initial.Close()); err != nil { // free the memory for the app
		return err
	}
	if err := placeFiles(o.Files, who); err != nil {
		return err
	}
	if err := about.tellName(); err != nil {
		return err
	}
	if err := connect(networkTimeout); err != nil {
		return err
	}
	return runProgram(o, who)
}

// networkTimeout is how long to wait for a first address before starting the app without one.
const networkTimeout = 30 * time.Second

// loadDrivers loads the modules in dir in name order. It ignores modules that are already loaded or
// find no device.
func loadDrivers(initial *os.Root, dir string) error {
	files, err := fs.ReadDir(initial.FS(), dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		name := filepath.Join(dir, file.Name())
		f, err := initial.Open(name)
		if err != nil {
			return err
		}
		err = unix.FinitModule(int(f.Fd()), "", 0)
		if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load driver %s: %w", file.Name(), err)
		}
		_ = f.Close()
		_ = initial.Remove(name) // free the memory for the app
	}
	return nil
}

// readImageConfig reads the configuration that was stored with the image.
func ownOrder(path string) (o initconfig.Order, err error) {
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	return o, err
}
