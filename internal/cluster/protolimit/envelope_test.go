package protolimit

import (
	"bytes"
	"encoding/binary"
	"io"
	"testing"
	"testing/iotest"

	"pgregory.net/rapid"
)

// However the reads split a body, exactly the messages before the first other envelope pass.
func TestEnvelopeReader(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var body, want []byte
		refused := false
		for _, message := range rapid.SliceOf(rapid.SliceOf(rapid.Byte())).Draw(t, "messages") {
			flags := rapid.SampledFrom([]byte{0, 0, 0, 1, 2, 3, 0x80}).Draw(t, "flags")
			body = append(binary.BigEndian.AppendUint32(append(body, flags), uint32(len(message))), message...)
			if refused = refused || flags > 1; !refused {
				want = body
			}
		}
		split := rapid.SampledFrom([]func(io.Reader) io.Reader{iotest.OneByteReader, iotest.HalfReader, iotest.DataErrReader})
		got, err := io.ReadAll(&envelopeReader{ReadCloser: io.NopCloser(split.Draw(t, "split")(bytes.NewReader(body)))})
		if !bytes.Equal(got, want) || (err != nil) != refused {
			t.Fatalf("got %x and %v, want %x", got, err, want)
		}
	})
}
