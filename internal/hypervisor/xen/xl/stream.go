package xl

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// The constants in this file are from Xen's tools/xl/xl.h.

// ReceiverBanner is the greeting after which `xl migrate` starts to send.
const ReceiverBanner = "xl migration receiver ready, send binary domain data.\n"

const (
	saveMagic     = "Xen saved domain, xl format\n \x00 \r"
	saveByteOrder = 0x01020304
	flagJSON      = 1 << 0
	flagStreamV2  = 1 << 1
	// maxConfigBytes limits the size of the configuration in a saved domain.
	maxConfigBytes = 1 << 20
)

type saveHeader struct {
	Magic                                           [32]byte
	ByteOrder, Flags, OptionalFlags, OptionalLength uint32
}

// StripConfig returns a saved domain without its embedded configuration. That configuration comes
// from another server, and could make xl run any program. StripConfig also rejects the legacy stream
// format, for which xl would run a conversion script.
func StripConfig(saved io.Reader) (io.Reader, error) {
	var h saveHeader
	if err := binary.Read(saved, binary.LittleEndian, &h); err != nil {
		return nil, fmt.Errorf("read the header of the saved domain: %w", err)
	}
	if string(h.Magic[:]) != saveMagic || h.ByteOrder != saveByteOrder || h.Flags&^flagJSON != flagStreamV2 ||
		h.OptionalLength > maxConfigBytes {
		return nil, errors.New("the stream is not a saved Xen domain")
	}
	if _, err := io.CopyN(io.Discard, saved, int64(h.OptionalLength)); err != nil {
		return nil, fmt.Errorf("read the header of the saved domain: %w", err)
	}
	header, err := binary.Append(nil, binary.LittleEndian, saveHeader{Magic: h.Magic, ByteOrder: saveByteOrder, Flags: flagStreamV2})
	return io.MultiReader(bytes.NewReader(header), saved), err
}
