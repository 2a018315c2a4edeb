package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
)

// Uninstall stops the service and undoes Run, or removes Argon's Debian package. It keeps all other packages, which
// something else may need by now. It requires root, and uses only o.Progress and o.Output.
//
// Uninstall calls stopped after the server has stopped, and removes nothing if that fails. The executable goes
// last, so that a failed Uninstall can be repeated.
func Uninstall(ctx context.Context, o Options, stopped func() error) error {
	if os.Geteuid() != 0 {
		return errors.New("uninstall: root privileges required; use sudo")
	}
	if o.packaged() || o.exists(unitFile) {
		if err := o.stop(ctx); err != nil {
			return fmt.Errorf("uninstall: %w", err)
		}
	}
	if err := stopped(); err != nil {
		return fmt.Errorf("uninstall: %w", err)
	}
	if err := o.removeFiles(ctx); err != nil {
		return fmt.Errorf("uninstall: %w", err)
	}
	return nil
}

func (o Options) stop(ctx context.Context) error {
	if o.exists(systemdRunning) {
		o.Progress("stopping the server")
		if err := o.systemctl(ctx, "stop", "argon"); err != nil {
			return err
		}
	}
	return o.systemctl(ctx, "disable", "argon")
}

func (o Options) removeFiles(ctx context.Context) error {
	hadXen := o.exists(xenGrubFile)
	if err := o.remove(xenGrubFile, xenModuleFile); err != nil {
		return err
	}
	if hadXen {
		if err := o.run(exec.CommandContext(ctx, "update-grub")); err != nil {
			return fmt.Errorf("update-grub: %w", err)
		}
	}
	if o.packaged() {
		o.Progress("removing the package argon")
		if err := o.run(exec.CommandContext(ctx, "dpkg", "--purge", "argon")); err != nil {
			return fmt.Errorf("remove the package argon: %w", err)
		}
	}
	files := slices.Clone(Files)
	slices.Reverse(files)
	if err := o.remove(files...); err != nil || !o.exists(systemdRunning) {
		return err
	}
	return o.systemctl(ctx, "daemon-reload")
}

// remove removes the files that exist, in order.
func (o Options) remove(paths ...string) error {
	for _, path := range paths {
		if err := os.Remove(o.root + path); err == nil {
			o.Progress("removed " + path)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
