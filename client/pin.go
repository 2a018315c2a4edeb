package client

import (
	"net/http"
	"slices"
	"sync"
)

// PinHeader is the HTTP header that binds a name to an object, as KIND/NAME=ID. The response to a unary
// call has one for each object that the request names. A request with this header fails with a conflict
// if the name now belongs to another object.
const PinHeader = "Argon-Pin"

// maxPins is the number of most recently resolved names that a client keeps pinned.
const maxPins = 16

// pinning is a transport that repeats the pins of earlier responses in each request.
type pinning struct {
	next http.RoundTripper

	mu   sync.Mutex
	pins []string
}

func (t *pinning) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	t.mu.Lock()
	req.Header[PinHeader] = slices.Clone(t.pins)
	t.mu.Unlock()
	res, err := t.next.RoundTrip(req)
	if err == nil {
		t.remember(res.Header.Values(PinHeader))
	}
	return res, err
}

func (t *pinning) remember(pins []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pins = slices.DeleteFunc(t.pins, func(pin string) bool { return slices.Contains(pins, pin) })
	t.pins = append(t.pins, pins...)
	t.pins = t.pins[max(0, len(t.pins)-maxPins):]
}
