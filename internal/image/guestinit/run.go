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

// Run boots the machine, runs its program, and switches the machine off. It does not return.
func Run() {
	fmt.Println("argon:", run())
	// Nobody is left who writes.
	_ = unix.Kill(-1, unix.SIGKILL)
	unix.Sync()
	_ = unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	select {}
}

// run returns how it ended.
func run() error {
	if err := mountKernel("/"); err != nil {
		return err
	}
	initial, err := os.OpenRoot("/") // which is out of sight soon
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
	if err := errors.Join(initial.RemoveAll(initconfig.XFSDrivers), initial.RemoveAll(initconfig.EmptyFiles), initial.Close()); err != nil { // the memory is the program's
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

// networkTimeout is how long a program waits for a first address. Without any it runs all the same.
const networkTimeout = 30 * time.Second

// loadDrivers loads modules in the order of their names. That one has nothing to do here is no
// mistake.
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
			return fmt.Errorf("loading driver %s: %w", file.Name(), err)
		}
		_ = f.Close()
		_ = initial.Remove(name) // its memory is the program's
	}
	return nil
}

// ownOrder is what the image says.
func ownOrder(path string) (o initconfig.Order, err error) {
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	return o, err
}
