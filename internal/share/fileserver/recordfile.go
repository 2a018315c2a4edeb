package fileserver

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
)

// A record file has two slots, which are overwritten alternately, so a torn write leaves the other
// slot intact. A slot holds a CRC-32 of the rest, the length of the names, a sequence number, and
// the NUL-terminated names.
const (
	slotBytes   = 1 << 20
	headerBytes = 4 + 4 + 8
)

// recordFile stores the names of the recovery records in a file of constant size. Saving allocates
// no blocks, so it succeeds on a full volume.
type recordFile struct {
	file *os.File
	// sequence and names are the contents of the newest slot.
	sequence uint64
	names    []string
}

// openRecordFile reads the record file at path, and creates it if necessary.
func openRecordFile(path string) (*recordFile, error) {
	data, err := readSlots(path)
	if errors.Is(err, os.ErrNotExist) {
		err = renameio.WriteFile(path, data, 0o600, renameio.WithTempDir(filepath.Dir(path)))
	}
	f := &recordFile{}
	if err == nil {
		f.file, err = os.OpenFile(path, os.O_WRONLY|os.O_SYNC, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("open the saved recovery records: %w", err)
	}
	for slot := range slices.Chunk(data, slotBytes) {
		if sequence, names := decodeSlot(slot); sequence > f.sequence {
			f.sequence, f.names = sequence, names
		}
	}
	return f, nil
}

// readSlots returns both slots of a record file. Any part that it cannot read is zero.
func readSlots(path string) ([]byte, error) {
	data := make([]byte, 2*slotBytes)
	f, err := os.Open(path)
	if err != nil {
		return data, err
	}
	defer f.Close()
	if _, err := f.ReadAt(data, 0); !errors.Is(err, io.EOF) {
		return data, err
	}
	return data, nil
}

// save durably replaces the names. Names beyond the slot's capacity, about 20,000, are dropped.
func (f *recordFile) save(names []string) error {
	if slices.Equal(names, f.names) {
		return nil
	}
	next := f.sequence + 1
	if _, err := f.file.WriteAt(encodeSlot(next, names), int64(next%2)*slotBytes); err != nil {
		return fmt.Errorf("save the recovery records: %w", err)
	}
	f.sequence, f.names = next, names
	return nil
}

func (f *recordFile) close() { _ = f.file.Close() } // Every write was synced.

func encodeSlot(sequence uint64, names []string) []byte {
	slot := make([]byte, headerBytes)
	for _, name := range names {
		if len(slot)+len(name) < slotBytes {
			slot = append(append(slot, name...), 0)
		}
	}
	binary.BigEndian.PutUint64(slot[8:], sequence)
	binary.BigEndian.PutUint32(slot[4:], uint32(len(slot)-headerBytes))
	binary.BigEndian.PutUint32(slot, crc32.ChecksumIEEE(slot[4:]))
	return slot
}

// decodeSlot returns sequence number zero if the slot is empty or damaged.
func decodeSlot(slot []byte) (sequence uint64, names []string) {
	if len(slot) < headerBytes {
		return 0, nil
	}
	end := headerBytes + int64(binary.BigEndian.Uint32(slot[4:]))
	if end > int64(len(slot)) || binary.BigEndian.Uint32(slot) != crc32.ChecksumIEEE(slot[4:end]) {
		return 0, nil
	}
	return binary.BigEndian.Uint64(slot[8:]), strings.FieldsFunc(string(slot[headerBytes:end]), func(r rune) bool { return r == 0 })
}
