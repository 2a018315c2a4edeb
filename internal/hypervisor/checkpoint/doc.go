// Package checkpoint implements the on-volume format of a guest's saved memory.
//
// It contains the format, a writer and a reader, and adapters that put them on a block device. It
// treats QEMU's migration stream as opaque bytes. Tracking which machine the memory belongs to and
// providing the volume are left to the agent and the controller.
//
// All integers are little-endian. A stream starts at offset 0 of the volume:
//
//	header, 64 bytes
//	   0  "ARGONMEM"
//	   8  version, 4 bytes: 1
//	  12  maximum uncompressed frame size, 4 bytes
//	  16  checkpoint ID, zero-padded, 32 bytes
//	  48  zeros, 12 bytes
//	  60  CRC-32C of the preceding bytes, 4 bytes
//	frames, each a 20-byte frame header followed by the payload
//	   0  "FRAM"
//	   4  frame number, starting at 0, 4 bytes
//	   8  uncompressed length, 4 bytes
//	  12  stored length, 4 bytes; if equal, the payload is uncompressed;
//	      if smaller, the payload is one Zstandard frame (RFC 8878)
//	  16  CRC-32C of the preceding 16 bytes and the payload, 4 bytes
//	trailer, 60 bytes
//	   0  "ENDM"
//	   4  number of frames, 4 bytes
//	   8  total uncompressed length, 8 bytes
//	  16  total stored length, 8 bytes
//	  24  SHA-256 of the concatenated frame headers, 32 bytes
//	  56  CRC-32C of the preceding bytes, 4 bytes
//
// A stream without a trailer is incomplete. A reader therefore either returns all of the written
// data in order, or fails with an error that identifies the frame.
package checkpoint
