// Command shim runs one container; see container.RunShim. It is embedded in the argon binary and
// does the same as `argon shim`, but uses far less memory as a separate executable.
package main

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/argon-cluster/argon/internal/app/container"
)

func main() {
	// The shim exits only when its container does, so SIGINT and SIGTERM must not stop it. They are
	// caught rather than ignored, because the container would inherit an ignored disposition.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGTERM)
	if err := container.RunShim(os.Args[1:], os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
