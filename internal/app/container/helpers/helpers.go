// Package helpers embeds the small helper programs that containers need (cmd/shim and cmd/setup),
// so that Argon remains a single binary.
//
// The helpers are embedded only by "make build". This package installs them where they can be
// executed. Their logic is in container.RunShim and setup.Run.
package helpers

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Shim returns the command for container.Options.Shim. It installs the embedded shim in dir, which
// must allow execution. If no shim is embedded, the command runs the current executable, which does
// the same job with more memory.
func Shim(dir string) ([]string, error) { return command(dir, "shim", shimBinary) }

// Setup is like Shim, but returns the command for container.Options.Setup.
func Setup(dir string) ([]string, error) { return command(dir, "setup", setupBinary) }

func command(dir, name string, program []byte) ([]string, error) {
	if len(program) == 0 {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find own executable: %w", err)
		}
		return []string{self, name}, nil
	}
	path := filepath.Join(dir, name)
	there, err := os.ReadFile(path)
	if err == nil && bytes.Equal(there, program) {
		return []string{path}, nil
	}
	if err == nil || errors.Is(err, os.ErrNotExist) {
		// Replace the file atomically. Helper processes that are already running keep using the old
		// file.
		err = renameio.WriteFile(path, program, 0o755)
	}
	if err != nil {
		return nil, fmt.Errorf("install container helper %s: %w", name, err)
	}
	return []string{path}, nil
}
