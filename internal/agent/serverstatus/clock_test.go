package serverstatus

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"
)

func TestNextOffset(t *testing.T) {
	const s = time.Second
	date := time.Unix(1e9, 0)
	for _, tt := range []struct {
		name                           string
		previous, sent, received, want time.Duration
	}{
		{"in sync", 0, s / 2, s / 2, 0},
		{"slow response", 0, -s, 2 * s, 0},
		{"ahead", 0, 60*s + s/2, 60*s + s/2, 60 * s},
		{"behind", 0, -60*s + s/2, -60*s + s/2, -60 * s},
		{"noise", 60 * s, 61 * s, 62 * s, 60 * s},
		{"corrected", 60 * s, s / 2, s / 2, 0},
	} {
		if got := nextOffset(tt.previous, date.Add(tt.sent), date.Add(tt.received), date); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestMeasureReadsTheDateHeader(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("the ping reached the API")
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	r := Reporter{Peers: func(string) (*url.URL, http.RoundTripper, error) {
		base, err := url.Parse(server.URL)
		return base, server.Client().Transport, err
	}}
	r.clockOffset.Store(int64(time.Hour))
	err := r.measureClock(t.Context(), "voter")
	if offset := time.Duration(r.clockOffset.Load()); err != nil || offset.Abs() > clockTimeout {
		t.Errorf("offset from the same clock: %v, %v", offset, err)
	}
}
