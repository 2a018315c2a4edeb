//go:build within

package bootdisk

import _ "embed"

// program is the guest's init executable, built from cmd/guestinit.
//
//go:embed program
var program []byte
