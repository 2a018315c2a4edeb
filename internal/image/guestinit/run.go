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
	initramfs, err := os.OpenRoot("/") // the initramfs is unreachable by path after enterRoot
	if err != nil {
		return err
	}
	if err := loadDrivers(initramfs, initconfig.Drivers); err != nil {
		return err
	}
	own, err := readImageConfig("/order.json")
	if err != nil {
		return err
	}
	seedData, err := readSeed()
	if err != nil {
		return err
	}
	if err := enterRoot("/dev/vda1"); err != nil {
		return err
	}
	o := own.With(seedData.config)
	runAs, err := userOf(o.User)
	if err != nil {
		return err
	}
	if err := mountVolumes(o.Mounts, runAs, initramfs); err != nil {
		return err
	}
	if err := errors.Join(initramfs.RemoveAll(initconfig.XFSDrivers), initramfs.RemoveAll(initconfig.EmptyFilesystems),
		initramfs.Close()); err != nil {
		// free the memory for the app
		return err
	}
	if err := mountFiles(o.Files, runAs); err != nil {
		return err
	}
	if err := seedData.setHostname(); err != nil {
		return err
	}
	if err := connect(networkTimeout); err != nil {
		return err
	}
	return runApp(o, runAs)
}

// networkTimeout is how long to wait for a first address before starting the app without one.
const networkTimeout = 30 * time.Second

// loadDrivers loads the modules in dir in name order. It ignores modules that are already loaded or
// find no device.
func loadDrivers(initramfs *os.Root, dir string) error {
	files, err := fs.ReadDir(initramfs.FS(), dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		name := filepath.Join(dir, file.Name())
		f, err := initramfs.Open(name)
		if err != nil {
			return err
		}
		err = unix.FinitModule(int(f.Fd()), "", 0)
		if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load driver %s: %w", file.Name(), err)
		}
		_ = f.Close()
		_ = initramfs.Remove(name) // free the memory for the app
	}
	return nil
}

// readImageConfig reads the configuration that was stored with the image.
func readImageConfig(path string) (o initconfig.Config, err error) {
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	return o, err
}
