package clusterops

import (
	"fmt"
)

// InstallPath, then a token, is a script; that and "/argon" is the program.
const InstallPath = "/install/"

// installCommand has a new server install Argon and join. curl does not check who
// signed the certificate (-k), but does check whose key it holds.
func installCommand(address, pin, token string) string {
	return fmt.Sprintf("curl -fsSk --pinnedpubkey sha256//%s https://%s%s%s | sh", pin, address, InstallPath, token)
}
