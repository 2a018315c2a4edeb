//go:build within

package helpers

import _ "embed"

var (
	//go:embed shim
	shimBinary []byte
	//go:embed setup
	setupBinary []byte
)
