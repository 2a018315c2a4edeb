// Command argon is the Argon server and CLI in a single binary. See internal/cli.
package main

import (
	"os"

	"github.com/argon-cluster/argon/internal/cli"
)

// version is set by the linker (see the Makefile). If it is empty, the Go build info is used
// instead.
var version string

func main() {
	os.Exit(cli.Main(os.Args[1:], version, os.Stdin, os.Stdout, os.Stderr))
}
