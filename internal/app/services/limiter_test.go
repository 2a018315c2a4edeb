package services

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

// The JSON gateway reads a request while another goroutine writes the response's headers.
func TestReadingPastTheLimitLeavesHeadersAlone(t *testing.T) {
	server := httptest.NewServer(&limiter{next: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil || len(w.Header()) > 0 {
			t.Errorf("got error %v and headers %v", err, w.Header())
		}
	})})
	defer server.Close()
	ofUnknownLength := io.MultiReader(strings.NewReader(strings.Repeat(" ", MaxMessageBytes+1)))
	response, err := server.Client().Post(server.URL, "application/json", ofUnknownLength)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
}

// grpc.Server.ServeHTTP returns when its client cancels a call, although the handler still holds the request.
func TestCanceledCallCountsUntilItsHandlerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		l := &limiter{next: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			started := make(chan struct{})
			_, _ = io.Copy(io.Discard, r.Body)
			go meterCall(r.Context(), nil, nil, func(context.Context, any) (any, error) { //nolint:errcheck // It cannot fail.
				close(started)
				return <-resume, nil
			})
			<-started
		})}
		go l.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", strings.NewReader("four")))
		synctest.Wait()
		if requests, input := l.requests.Load(), l.input.Load(); requests != 1 || input != 4 {
			t.Errorf("%d requests and %d bytes are counted while the handler runs", requests, input)
		}
		close(resume)
		synctest.Wait()
		if requests, input := l.requests.Load(), l.input.Load(); requests != 0 || input != 0 {
			t.Errorf("%d requests and %d bytes are counted after the handler has returned", requests, input)
		}
	})
}
