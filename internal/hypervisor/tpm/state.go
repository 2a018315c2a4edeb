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

// This file is the volume's format. It has two halves, which are written in turns, so that a write that is
// cut off leaves the state before it. Each has, big-endian:
//
//	 0  SHA-256 of what follows
//	32  how many states were written, with this one
//	40  the state's length
//	44  the state

const (
	// VolumeBytes is what the state takes.
	VolumeBytes                = 1 << 20
	halfBytes                  = VolumeBytes / 2
	countAt, lengthAt, stateAt = 32, 40, 44
	sectorBytes                = 512
)

// errUnfit: no further try will help.
var errUnfit = errors.New("the volume and the TPM's state don't fit")

type device interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// read is the newest state that is whole, and its number; nil and 0 if there has never been one.
func read(v io.ReaderAt) (state []byte, count uint64, err error) {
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
	// The first state goes into the second half. A new TPM in the place of a damaged one would lose keys unseen.
	if count == 0 && !bytes.Equal(all[:stateAt], make([]byte, stateAt)) {
		return nil, 0, fmt.Errorf("%w: it is damaged: roll the machine back to a snapshot", errUnfit)
	}
	return state, count, nil
}

// write returns when the state is flushed.
func write(v device, state []byte) error {
	end := stateAt + len(state)
	if end > halfBytes {
		return fmt.Errorf("%w: it has %d bytes", errUnfit, len(state))
	}
	newest, count, err := read(v)
	if err != nil {
		return err
	}
	if bytes.Equal(newest, state) { // by a try whose flush was not answered: the other half may be all that is safe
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
