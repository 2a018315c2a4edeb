package seed

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/iso9660"
)

const (
	sector = 2048
	// label is the volume label that cloud-init looks for.
	label = "cidata"
	// noDate is the ISO 9660 encoding of an unspecified date. Each volume descriptor has four
	// dates.
	noDate      = "0000000000000000\x00"
	datesOffset = 813
	numDates    = 4
)

// Write creates an ISO 9660 seed disk that only its owner can read. The output is reproducible. On
// error the file is removed.
func Write(path string, files []File) error {
	if err := write(path, files); err != nil {
		return errors.Join(fmt.Errorf("create cloud-init seed disk: %w", err), remove(path))
	}
	return nil
}

func remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func write(path string, files []File) (err error) {
	// The library stages the files in a working directory.
	work, err := os.MkdirTemp(filepath.Dir(path), "seed-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	if err := remove(path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	disk, err := iso9660.Create(file.New(f, false), 0, 0, sector, work)
	if err != nil {
		return err
	}
	epoch := time.Unix(0, 0)
	for _, one := range files {
		if err := os.WriteFile(filepath.Join(disk.Workspace(), one.Name), one.Data, 0o600); err != nil {
			return err
		}
		// Use a fixed time, so that every server produces the same bytes.
		if err := os.Chtimes(filepath.Join(disk.Workspace(), one.Name), epoch, epoch); err != nil {
			return err
		}
	}
	if err := os.Chtimes(disk.Workspace(), epoch, epoch); err != nil {
		return err
	}
	if err := disk.Finalize(iso9660.FinalizeOptions{Joliet: true, VolumeIdentifier: label}); err != nil {
		return err
	}
	if err := padToSector(f); err != nil {
		return err
	}
	return clearDates(f)
}

// padToSector pads the image to a whole sector, because the library stops at the end of the last
// file.
func padToSector(f *os.File) error {
	st, err := f.Stat()
	if err != nil {
		return err
	}
	return f.Truncate((st.Size() + sector - 1) / sector * sector)
}

// clearDates removes the creation dates from the volume descriptors, which start at sector 16; see
// ECMA-119, 8.4.26.
func clearDates(f *os.File) error {
	const first, last, maxDescriptors = 16, 255, 8
	for n := int64(first); n < first+maxDescriptors; n++ {
		kind := make([]byte, 1)
		if _, err := f.ReadAt(kind, n*sector); err != nil {
			return err
		}
		switch kind[0] {
		case last:
			return nil
		case 1, 2: // primary, Joliet
			if _, err := f.WriteAt(bytes.Repeat([]byte(noDate), numDates), n*sector+datesOffset); err != nil {
				return err
			}
		}
	}
	return errors.New("cloud-init seed disk is missing its ISO 9660 volume descriptor set terminator")
}
