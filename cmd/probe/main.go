// Command probe is the workload of `argon cluster burn-in`, and is embedded in the argon binary.
//
//	probe                   serves requests
//	probe ADDRESS REQUEST   sends a request in JSON to a probe, and prints the result
package main

import (
	"fmt"
	"os"

	"github.com/argon-cluster/argon/internal/cli/burnin/probe"
)

func main() {
	var err error
	if len(os.Args) == 3 {
		err = probe.Call(os.Args[1], os.Args[2], os.Stdout)
	} else {
		err = probe.ListenAndServe(fmt.Sprint(":", probe.Port))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
