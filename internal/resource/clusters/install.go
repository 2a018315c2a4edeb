package clusters

import (
	"fmt"
)

// InstallPath is the URL prefix of the installer. InstallPath+TOKEN serves the install script, and
// InstallPath+TOKEN+"/argon" serves the binary.
const InstallPath = "/install/"

// installCommand returns the shell command that installs Argon on a new server and joins the
// cluster. curl skips CA verification (-k) and instead pins the server's public key.
func installCommand(address, pin, token string) string {
	return fmt.Sprintf("curl -fsSk --pinnedpubkey sha256//%s https://%s%s%s | sh", pin, address, InstallPath, token)
}
