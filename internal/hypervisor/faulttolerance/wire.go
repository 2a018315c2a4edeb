package faulttolerance

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"iter"

	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
)

// This file encodes the stream. All numbers are big-endian. A message is a header, followed by its data if flagData is set:
//
//	kind (1 byte), flags (1), disk (1), length (4), offset (8)
//
// An acknowledgement is the number of messages received, in 8 bytes.

const (
	headerBytes = 15

	flagData     = 1 << 0
	flagComplete = 1 << 1

	// blockBytes is the unit in which zeros and unchanged device state are omitted.
	blockBytes = 4096
)

func appendMessage(b []byte, m commit.Message) []byte {
	var flags byte
	if m.Data != nil {
		flags |= flagData
	}
	if m.Complete {
		flags |= flagComplete
	}
	b = append(b, byte(m.Kind), flags, m.Disk)
	b = binary.BigEndian.AppendUint32(b, uint32(m.Len))
	b = binary.BigEndian.AppendUint64(b, uint64(m.Off))
	return append(b, m.Data...)
}

func readMessage(r io.Reader) (commit.Message, error) {
	var h [headerBytes]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return commit.Message{}, err
	}
	m := commit.Message{
		Kind: commit.Kind(h[0]), Complete: h[1]&flagComplete != 0, Disk: h[2],
		Len: int64(binary.BigEndian.Uint32(h[3:])), Off: int64(binary.BigEndian.Uint64(h[7:])),
	}
	if h[1]&flagData == 0 {
		return m, nil
	}
	if m.Len > commit.MaxLen {
		return commit.Message{}, fmt.Errorf("invalid message of %d bytes", m.Len)
	}
	m.Data = make([]byte, m.Len)
	_, err := io.ReadFull(r, m.Data)
	return m, err
}

// encoding says how a block is sent.
type encoding uint8

const (
	omitted encoding = iota
	asZeros
	asData
)

// split yields the messages that carry data, which begins at the offset of the template. Blocks that are the same in known are
// omitted. The messages refer to data.
func split(template commit.Message, data, known []byte) iter.Seq[commit.Message] {
	var zeros [blockBytes]byte
	encodingAt := func(at int) encoding {
		block := data[at:min(at+blockBytes, len(data))]
		switch {
		case bytes.HasPrefix(known[min(at, len(known)):], block):
			return omitted
		case bytes.HasPrefix(zeros[:], block):
			return asZeros
		}
		return asData
	}
	return func(yield func(commit.Message) bool) {
		for from, to := 0, 0; from < len(data); from = to {
			how := encodingAt(from)
			for to = from + blockBytes; to < len(data) && to-from < commit.MaxLen && encodingAt(to) == how; {
				to += blockBytes
			}
			to = min(to, len(data))
			m := template
			if m.Off, m.Len = template.Off+int64(from), int64(to-from); how == asData {
				m.Data = data[from:to]
			}
			if how != omitted && !yield(m) {
				return
			}
		}
	}
}
