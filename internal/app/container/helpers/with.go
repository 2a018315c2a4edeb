//go:build within

package helpers

import _ "embed"

var (
	//go:embed keeper
	keeper []byte
	//go:embed maker
	maker []byte
)
