// Command setup prepares the environment in which a container runs; see setup.Run. It is embedded
// in the argon binary and does the same as `argon setup`, but starts much faster as a separate
// executable. Inside a container, it serves as the program of package filetool.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/app/container/setup"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	if len(os.Args) > 1 && os.Args[1] == filetool.Subcommand {
		os.Exit(filetool.Main(ctx, os.Args[2:], os.Stdin, os.Stdout, os.Stderr))
	}
	err := setup.Run(ctx, os.Args[1:], os.Stderr)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
