package cliflag

import (
	"fmt"
	"io"
	"os"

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
