package client

import (
	"context"
	"io"
	"net/http"
	"sync"
)

// WithCancellation wraps a transport so that every call ends when its context is done. The HTTP/2
// transport alone does not ensure this for a bidirectional stream: while it waits for more request
// data, the only way to end the call is to close the response body.
func WithCancellation(t *http.Transport) http.RoundTripper { return cancelingTransport{t} }

type cancelingTransport struct{ *http.Transport }

// RoundTrip implements http.RoundTripper.
func (t cancelingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := t.Transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	// Each Close adds the unread bytes to the connection's flow control window, and the transport panics when that overflows.
	body := &cancelingBody{Reader: res.Body, ctx: req.Context(), closeOnce: sync.OnceValue(res.Body.Close)}
	body.stop = context.AfterFunc(req.Context(), func() { _ = body.closeOnce() })
	res.Body = body
	return res, nil
}

// cancelingBody is a response body that is closed when its context is done.
type cancelingBody struct {
	io.Reader
	ctx       context.Context
	stop      func() bool
	closeOnce func() error
}

// Read implements io.Reader. Once the context is done, Read returns the context's error, which is
// more informative than that of a closed body.
func (b *cancelingBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	if err != nil && err != io.EOF && b.ctx.Err() != nil {
		err = b.ctx.Err()
	}
	return n, err
}

// Close implements io.Closer.
func (b *cancelingBody) Close() error {
	b.stop()
	return b.closeOnce()
}
