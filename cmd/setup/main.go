// Command setup prepares the environment in which a container runs; see setup.Run. It is embedded
// in the argon binary and does the same as `argon setup`, but starts much faster as a separate
// executable.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/argon-cluster/argon/internal/app/container/setup"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := setup.Run(ctx, os.Args[1:], os.Stderr)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
