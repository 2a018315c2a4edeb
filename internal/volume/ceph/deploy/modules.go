package deploy

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
)

// packagedModules is the directory of the manager's Python modules.
const packagedModules = "/usr/share/ceph/mgr"

// bcryptPlaceholder replaces the Python package bcrypt in the manager.
const bcryptPlaceholder = `def __getattr__(name):
    raise AttributeError("bcrypt is disabled because it does not support subinterpreters")
`

// modulePath returns the directory from which the manager loads its modules.
//
// Ceph 18 imports bcrypt in every module, and runs each module in a Python subinterpreter. Debian 13's
// bcrypt refuses to load there (https://github.com/PyO3/pyo3/issues/576), so no module starts, not even
// "volumes". The modules that Argon uses hash no passwords. For such a release, modulePath therefore
// builds a directory with links to the packaged modules and a placeholder for bcrypt.
func (n Node) modulePath() (string, error) {
	source, _ := os.ReadFile(filepath.Join(packagedModules, "mgr_util.py")) // The manager reports a missing file.
	if !bytes.Contains(source, []byte("\nimport bcrypt\n")) {
		return packagedModules, nil
	}
	dir := filepath.Join(n.RunDir, "mgr-modules")
	entries, err := os.ReadDir(packagedModules)
	if err := errors.Join(err, os.MkdirAll(dir, 0o700)); err != nil {
		return "", err
	}
	for _, entry := range entries {
		if entry.Name() == "__pycache__" {
			continue
		}
		err := os.Symlink(filepath.Join(packagedModules, entry.Name()), filepath.Join(dir, entry.Name()))
		if err != nil && !errors.Is(err, os.ErrExist) {
			return "", err
		}
	}
	return dir, writeIfChanged(filepath.Join(dir, "bcrypt.py"), []byte(bcryptPlaceholder))
}
