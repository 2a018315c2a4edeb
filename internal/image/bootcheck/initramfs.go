package bootcheck

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/image"
)

// This file lists an initramfs. See Linux's Documentation/driver-api/early-userspace/buffer-format.rst.

// maxInitramfs limits the decompressed size of an initramfs, in bytes.
const maxInitramfs = 2 << 30

var errNotCPIO = errors.New("not a cpio archive")

// findModules looks for kernel modules in an initramfs. The keys of the map are the module names to
// look for, and findModules sets the value to true for each module that it finds. It searches the
// uncompressed cpio archives at the start of the initramfs, and the compressed archive that follows
// them.
func findModules(from io.Reader, has map[string]bool) error {
	r := bufio.NewReader(from)
	if err := listArchives(r, has); !errors.Is(err, errNotCPIO) {
		return err
	}
	plain, err := image.Decompress(r)
	if plain == nil {
		return cmp.Or(err, errNotCPIO)
	}
	defer plain.Close()
	return listArchives(bufio.NewReader(io.LimitReader(plain, maxInitramfs)), has)
}

// listArchives scans cpio archives until EOF. It returns errNotCPIO when it reaches other data.
func listArchives(r *bufio.Reader, has map[string]bool) error {
	const header, sizeAt, nameSizeAt = 110, 54, 94
	for {
		head, err := r.Peek(header)
		switch {
		case len(head) == 0 && errors.Is(err, io.EOF):
			return nil
		case len(head) > 0 && head[0] == 0: // padding
			_, _ = r.Discard(1)
			continue
		case err != nil || string(head[:5]) != "07070":
			return errNotCPIO
		}
		size, errSize := strconv.ParseUint(string(head[sizeAt:][:8]), 16, 32)
		nameSize, errName := strconv.ParseUint(string(head[nameSizeAt:][:8]), 16, 32)
		head, err = r.Peek(header + int(nameSize))
		if err := cmp.Or(errSize, errName, err); err != nil {
			return err
		}
		module, _, is := strings.Cut(path.Base(string(head[header:])), ".ko")
		if _, wanted := has[module]; is && wanted {
			has[module] = true
		}
		if _, err := r.Discard((len(head)+3)&^3 + int(size)); err != nil {
			return err
		}
	}
}
