package disk

import (
	"os"
	"strings"
)

// FileSystemSize returns the size recorded in the superblock of a file system image.
func FileSystemSize(path string) (int64, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for _, kind := range []fileSystem{ext4, xfs} {
		if strings.HasPrefix(string(data[kind.magicOffset:kind.magicOffset+8]), kind.magic) {
			return kind.size(data[:4096]), nil
		}
	}
	return 0, os.ErrNotExist
}
