package h2conn

import (
	"encoding/binary"

	"golang.org/x/net/http2"
)

const frameHeaderBytes = 9

// Scanner finds the frame headers in one direction of a connection. The zero value scans what a server sends. It is not safe for
// concurrent use.
type Scanner struct {
	header [frameHeaderBytes]byte
	// filled is the number of bytes of the current frame header that have been seen so far.
	filled int
	// remaining is how much of the current payload has not been seen yet.
	remaining int
}

// NewClientScanner returns a Scanner for what a client sends, which starts with the preface.
func NewClientScanner() Scanner { return Scanner{remaining: len(http2.ClientPreface)} }

// Next returns the number of bytes to the end of the current header or payload.
func (s *Scanner) Next() int {
	if s.remaining > 0 {
		return s.remaining
	}
	return frameHeaderBytes - s.filled
}

// Advance consumes at most Next bytes, and reports whether they complete a frame header.
func (s *Scanner) Advance(p []byte) bool {
	if s.remaining > 0 {
		s.remaining -= len(p)
		return false
	}
	if s.filled += copy(s.header[s.filled:], p); s.filled < frameHeaderBytes {
		return false
	}
	s.filled, s.remaining = 0, s.Len()
	return true
}

// Scan consumes any number of bytes, and calls found after each frame header.
func (s *Scanner) Scan(p []byte, found func()) {
	for len(p) > 0 {
		n := min(len(p), s.Next())
		if s.Advance(p[:n]) {
			found()
		}
		p = p[n:]
	}
}

// Len returns the payload length in the header that has just been completed.
func (s *Scanner) Len() int { return int(binary.BigEndian.Uint32(s.header[:]) >> 8) }

// Kind returns the type in that header.
func (s *Scanner) Kind() http2.FrameType { return http2.FrameType(s.header[3]) }

// Flags returns the flags in that header.
func (s *Scanner) Flags() http2.Flags { return http2.Flags(s.header[4]) }

// Stream returns the stream ID in that header.
func (s *Scanner) Stream() uint32 { return binary.BigEndian.Uint32(s.header[5:]) &^ (1 << 31) }
