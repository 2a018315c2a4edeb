package layer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
)

// ImageSumsSuffix is appended to the name of an image file to form the name of its checksum file.
const ImageSumsSuffix = sumsSuffix

// WriteImageSums durably stores the checksums of the image file called name in the file called sumsName.
func WriteImageSums(fsys FS, name, sumsName string) error {
	data, size, err := openSized(fsys, name)
	if err != nil {
		return err
	}
	sums, err := emptyFile(fsys, sumsName, sumsSize(size, pageSize))
	if err != nil {
		return errors.Join(err, data.Close())
	}
	file := newCheckedFile(data, sums, pageSize)
	defer file.Close()
	if _, err := file.recompute(span{0, size}); err != nil {
		return fmt.Errorf("compute the checksums of %s: %w", name, err)
	}
	return sums.Sync()
}

func openSized(fsys FS, name string) (File, int64, error) {
	file, err := fsys.Open(name, false)
	if err != nil {
		return nil, 0, err
	}
	size, err := file.Size()
	if err != nil {
		return nil, 0, errors.Join(err, file.Close())
	}
	return file, size, nil
}

// OpenImage opens a file as a base. Reads are verified if the image has a checksum file. onMismatch is called for each
// damaged page.
func OpenImage(fsys FS, name string, onMismatch func()) (Base, error) {
	data, size, err := openSized(fsys, name)
	if err != nil {
		return nil, err
	}
	sums, recorded, err := openSized(fsys, name+ImageSumsSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return image{uncheckedFile{data}, size}, nil
	}
	if err != nil {
		return nil, errors.Join(err, data.Close())
	}
	file := newCheckedFile(data, sums, pageSize)
	if file.onMismatch = onMismatch; recorded != sumsSize(size, pageSize) {
		onMismatch()
		return nil, errors.Join(fmt.Errorf("%s or its checksum file is truncated", name), file.Close())
	}
	return image{file, size}, nil
}

// CheckImage reads all data of an image file, and returns the first error.
func CheckImage(ctx context.Context, fsys FS, name string, onMismatch func()) error {
	base, err := OpenImage(fsys, name, onMismatch)
	if err != nil {
		return err
	}
	defer base.Close()
	read := func(p []byte, off int64) error { return cmp.Or(ctx.Err(), base.ReadAt(p, off)) }
	return readAll(base.Extents, read, span{0, base.(image).size})
}

// image extends a file with zeros.
type image struct {
	Base
	size int64
}

func (i image) ReadAt(p []byte, off int64) error {
	n := max(0, min(int64(len(p)), i.size-off))
	clear(p[n:])
	if n == 0 {
		return nil
	}
	return i.Base.ReadAt(p[:n], off)
}

func (i image) ReadCached(p []byte, off int64) bool {
	return off+int64(len(p)) <= i.size && i.Base.ReadCached(p, off)
}

// uncheckedFile is an image from an earlier version of Argon that has yet to get its checksums.
type uncheckedFile struct{ File }

func (u uncheckedFile) ReadAt(p []byte, off int64) error {
	_, err := u.File.ReadAt(p, off)
	return err
}

func (u uncheckedFile) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	return fileExtents(u.File, off, n, found)
}
