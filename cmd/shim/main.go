// Command keeper runs one container: see container.RunShim. Argon has it within itself, and
// does the same as `argon shim`; alone, it has a small part of the memory.
package main

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/argon-cluster/argon/internal/app/container"
)

func main() {
	// The shim exits only when its container does. The signals are caught rather than ignored
	// because the container would inherit an ignored disposition.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGTERM)
	if err := container.RunShim(os.Args[1:], os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
