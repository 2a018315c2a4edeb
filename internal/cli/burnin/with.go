//go:build within

package burnin

import _ "embed"

// program is the probe's executable, built from cmd/probe.
//
//go:embed program
var program []byte
