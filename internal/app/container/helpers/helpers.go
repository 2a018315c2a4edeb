// Package helpers has the small programs that containers need beside them (cmd/shim and cmd/setup),
// so that Argon stays one file.
//
// What lives here: the programs, if Argon was built with them (make build), and putting them where
// they can be run. What must not: what they do (container.Keep, maker.Run).
package helpers

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Shim is what container.Options.Keeper is to be, and Maker its Maker: the program, put into a
// directory that programs may be run from, or this one, which does the same with more memory.
func Shim(dir string) ([]string, error) { return command(dir, "shim", keeper) }

// Setup is as Keeper.
func Setup(dir string) ([]string, error) { return command(dir, "setup", maker) }

func command(dir, name string, program []byte) ([]string, error) {
	if len(program) == 0 {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("finding a program that runs containers: %w", err)
		}
		return []string{self, name}, nil
	}
	path := filepath.Join(dir, name)
	there, err := os.ReadFile(path)
	if err == nil && bytes.Equal(there, program) {
		return []string{path}, nil
	}
	if err == nil || errors.Is(err, os.ErrNotExist) {
		// Those that run keep the old one.
		err = renameio.WriteFile(path, program, 0o755)
	}
	if err != nil {
		return nil, fmt.Errorf("writing the program that is a container's %s: %w", name, err)
	}
	return []string{path}, nil
}
