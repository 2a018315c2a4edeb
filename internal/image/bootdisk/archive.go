package bootdisk

import (
	"bytes"
	"compress/gzip"
	"fmt"
)

// archive is an initramfs cpio archive
// (https://docs.kernel.org/driver-api/early-userspace/buffer-format.html).
type archive struct {
	bytes.Buffer
	files int
}

const (
	directory  = 0o040755
	executable = 0o100755
	plain      = 0o100644
)

// add appends a file or directory. Its parent directory must already have been added.
func (a *archive) add(name string, mode uint32, data []byte) {
	a.files++
	fmt.Fprintf(a, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%s\x00",
		a.files, mode, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name)+1, 0, name)
	a.align()
	a.Write(data)
	a.align()
}

func (a *archive) align() { a.Write(make([]byte, -a.Len()&3)) }

// compressed appends the trailer and returns the gzip-compressed archive.
func (a *archive) compressed() ([]byte, error) {
	a.add("TRAILER!!!", 0, nil)
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if _, err := w.Write(a.Bytes()); err != nil {
		return nil, err
	}
	err := w.Close()
	return out.Bytes(), err
}
