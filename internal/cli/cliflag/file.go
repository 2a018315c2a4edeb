package cliflag

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/output"
)

// maxFileBytes limits the size of a file that is read into memory. The server has its own limit.
const maxFileBytes = 1 << 20

func ReadSmallFile(flag, path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s: %w", flag, err)
	case len(data) > maxFileBytes:
		return nil, fmt.Errorf("%s %s: more than %s: file is too large", flag, path, output.Bytes(maxFileBytes))
	}
	return data, nil
}

// AddRecoveryKey adds a flag that names a file, so that the key stays out of the process list and the shell's history.
// The returned function reads the key. It returns "" if the flag was not given.
func AddRecoveryKey(cmd *cobra.Command, usage string) (read func() (string, error)) {
	const name = "recovery-key"
	path := cmd.Flags().String(name, "", usage)
	return func() (string, error) {
		text, err := ReadSmallFile("--"+name, *path)
		key := strings.TrimSpace(string(text))
		if err == nil && key == "" && cmd.Flags().Changed(name) {
			return "", fmt.Errorf("--%s: the file %q holds no key", name, *path)
		}
		return key, err
	}
}
