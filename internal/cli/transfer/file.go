package transfer

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// ImageFormats lists the disk image formats that can be imported.
var ImageFormats = []string{"qcow2", "raw", "vmdk", "vdi", "vhdx", "ova", "stream"}

func CheckImageFormat(cmd *cobra.Command, format string) error {
	if format != "" && !slices.Contains(ImageFormats, format) {
		return command.Usagef(cmd, "--format %q is not one of %s", format, strings.Join(ImageFormats, ", "))
	}
	return nil
}

// CheckOverwrite returns an error if the file exists and force is not set.
func CheckOverwrite(name string, force bool) error {
	if _, err := os.Stat(name); err == nil && !force {
		return fmt.Errorf("%s already exists: choose another name, or overwrite it with --force", name)
	}
	return nil
}

// PrintWritten prints the name and size of a completed file.
func PrintWritten(sess *session.Session, name string, size uint64) {
	fmt.Fprintf(sess.Err, "%s: %s\n", name, output.Bytes(size))
}
