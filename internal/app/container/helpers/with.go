//go:build within

package helpers

import _ "embed"

var (
	//go:embed shim
	keeper []byte
	//go:embed setup
	maker []byte
)
