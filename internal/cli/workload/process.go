package workload

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/docker/cli/pkg/kvfile"
	"github.com/spf13/cobra"
)

// Env holds the flags --env and --env-file, which work as in `docker run`.
type Env struct {
	variables, files []string
	// fromFiles caches the content of the files, which may be pipes.
	fromFiles []string
}

// Add adds the flags to a command.
func (e *Env) Add(cmd *cobra.Command) {
	cmd.Flags().StringArrayVarP(&e.variables, "env", "e", nil,
		"set the environment variable `NAME=VALUE`; NAME alone copies the local value (repeatable)")
	cmd.Flags().StringArrayVar(&e.files, "env-file", nil,
		"read environment variables from `FILE`, with one NAME=VALUE on each line (repeatable)")
}

// Read returns the variables as NAME=VALUE. Later entries take precedence.
func (e *Env) Read() ([]string, error) {
	for ; len(e.files) > 0; e.files = e.files[1:] {
		list, err := kvfile.Parse(e.files[0], os.LookupEnv)
		if err != nil {
			return nil, fmt.Errorf("--env-file: %w", err)
		}
		e.fromFiles = append(e.fromFiles, list...)
	}
	all := slices.Clone(e.fromFiles)
	for _, v := range e.variables {
		if strings.Index(v, "=") <= 0 {
			value, ok := os.LookupEnv(v)
			if !ok {
				return nil, fmt.Errorf("invalid --env %q (want NAME=VALUE, or the name of a variable that is set)", v)
			}
			v += "=" + value
		}
		all = append(all, v)
	}
	return all, nil
}

// EntrypointUsage is the help text of --entrypoint.
const EntrypointUsage = "run `EXECUTABLE` instead of the image's entrypoint and default arguments; " +
	"an empty value removes only the entrypoint"
