package protolimit

import (
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"
)

// The Connect protocol's streams, gRPC and gRPC-Web put each message into an envelope. Its prefix is one byte of flags,
// and the message's length as a big-endian uint32.
const (
	prefixLength   = 5
	flagCompressed = 1
)

// OnlyMessages refuses the envelopes that end a response if they occur in a request. Connect would decode them without
// its codec, and thus without any limit, and would keep the result until the call ends.
func OnlyMessages(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		format := strings.ToLower(strings.TrimSpace(r.Header.Get("Content-Type")))
		if strings.HasPrefix(format, "application/connect") || strings.HasPrefix(format, "application/grpc") {
			checked := *r
			checked.Body = &envelopeReader{ReadCloser: r.Body}
			r = &checked
		}
		h.ServeHTTP(w, r)
	})
}

// envelopeReader checks the flags of the envelopes that pass through it.
type envelopeReader struct {
	io.ReadCloser
	// prefix is the part of the current prefix that has been read, and remaining counts the unread bytes of the message.
	prefix    []byte
	remaining int64
	// err is final. A caller that went on after an error could take the middle of a message for a prefix.
	err error
}

func (r *envelopeReader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.ReadCloser.Read(p)
	r.err = err
	for at := 0; at < n; {
		if r.remaining > 0 {
			skipped := min(r.remaining, int64(n-at))
			at, r.remaining = at+int(skipped), r.remaining-skipped
			continue
		}
		if len(r.prefix) == 0 && p[at]&^flagCompressed != 0 {
			r.err = connect.NewError(connect.CodeInvalidArgument, errors.New("a request may contain only messages"))
			return at, r.err
		}
		r.prefix = append(r.prefix, p[at])
		at++
		if len(r.prefix) == prefixLength {
			r.prefix, r.remaining = r.prefix[:0], int64(binary.BigEndian.Uint32(r.prefix[1:]))
		}
	}
	return n, err
}
