package client_test

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/argon-cluster/argon/client"
)

// countedBody counts the calls of Close. It is also a transport that responds with itself.
type countedBody struct {
	io.Reader
	closes atomic.Int32
}

func (b *countedBody) Close() error {
	b.closes.Add(1)
	return nil
}

func (b *countedBody) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{Body: b}, nil
}

// Closing the bodies of HTTP/2 responses twice eventually makes net/http panic.
func TestCanceledResponseIsClosedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		body, transport := &countedBody{}, &http.Transport{}
		transport.RegisterProtocol("test", body)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "test://server/", nil)
		if err != nil {
			t.Fatal(err)
		}
		res, err := client.WithCancellation(transport).RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		synctest.Wait()
		byContext := body.closes.Load()
		_ = res.Body.Close()
		if total := body.closes.Load(); byContext != 1 || total != 1 {
			t.Errorf("the body was closed %d times by the context, and %d times in all; want 1 and 1", byContext, total)
		}
	})
}
