package appplan

import (
	"cmp"
	"fmt"
	"io/fs"
	"path"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// SecretPath returns the path of a secret's file.
func SecretPath(use *argonv1.SecretRef) string {
	return path.Clean(cmp.Or(use.GetPath(), path.Join(SecretsDir, use.GetName())))
}

// SecretMode returns the permissions of a secret's file. The default is Docker's, which lets a
// process read the file after it has dropped root.
func SecretMode(use *argonv1.SecretRef) (fs.FileMode, error) {
	mode, err := runopts.ParseMode(cmp.Or(use.GetMode(), "0444"), 0o777)
	if err == nil && mode&0o444 == 0 {
		err = fmt.Errorf("mode %04o lets no user read the file", mode)
	}
	return fs.FileMode(mode), err
}
