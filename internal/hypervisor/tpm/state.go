package tpm

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
)

// This file defines the on-volume format. The volume has two halves that are written alternately,
// so an interrupted write leaves the previous state intact. Each half has this big-endian layout:
//
//	 0  SHA-256 of the remaining fields
//	32  sequence number, starting at 1
//	40  length of the state
//	44  state

const (
	// VolumeBytes is the volume size needed for the TPM state.
	VolumeBytes                = 1 << 20
	halfBytes                  = VolumeBytes / 2
	countAt, lengthAt, stateAt = 32, 40, 44
	sectorBytes                = 512
)

// errInvalidState indicates a permanent error that retrying cannot fix.
var errInvalidState = errors.New("invalid TPM state")

type device interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// ReadState returns the newest intact state and its sequence number, or nil and 0 if no state was ever
// written.
func ReadState(v io.ReaderAt) (state []byte, count uint64, err error) {
	all := make([]byte, VolumeBytes)
	if _, err := v.ReadAt(all, 0); err != nil {
		return nil, 0, err
	}
	for half := range slices.Chunk(all, halfBytes) {
		n, end := binary.BigEndian.Uint64(half[countAt:]), stateAt+int64(binary.BigEndian.Uint32(half[lengthAt:]))
		if n > count && end <= halfBytes && sha256.Sum256(half[countAt:end]) == [sha256.Size]byte(half) {
			state, count = half[stateAt:end], n
		}
	}
	// Saves alternate between the two halves of the volume, starting with the second half. Data in
	// the first half therefore proves that at least one save completed. If neither half is intact
	// despite that, the volume is corrupt. Fail in that case, because starting with a new TPM would
	// silently lose the keys.
	if count == 0 && !bytes.Equal(all[:stateAt], make([]byte, stateAt)) {
		return nil, 0, fmt.Errorf("%w: the TPM state volume is damaged: roll the machine back to a snapshot", errInvalidState)
	}
	return state, count, nil
}

// WriteState stores state and flushes the volume.
func WriteState(v device, state []byte) error {
	end := stateAt + len(state)
	if end > halfBytes {
		return fmt.Errorf("%w: too large (%d bytes)", errInvalidState, len(state))
	}
	newest, count, err := ReadState(v)
	if err != nil {
		return err
	}
	if bytes.Equal(newest, state) {
		// an earlier attempt wrote this state but may not have flushed it; the other half may hold the only
		// durable state, so leave it alone
		return v.Flush()
	}
	count++
	half := make([]byte, (end+sectorBytes-1)/sectorBytes*sectorBytes)
	binary.BigEndian.PutUint64(half[countAt:], count)
	binary.BigEndian.PutUint32(half[lengthAt:], uint32(len(state)))
	copy(half[stateAt:], state)
	sum := sha256.Sum256(half[countAt:end])
	copy(half, sum[:])
	if _, err := v.WriteAt(half, int64(count%2)*halfBytes); err != nil {
		return err
	}
	return v.Flush()
}
