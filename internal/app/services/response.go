package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

const (
	// maxBody is the maximum size of a value or task, in bytes. etcd's request limit is slightly
	// higher.
	maxBody = 1 << 20
	// maxName is the maximum length of a name or key.
	maxName = 1024
)

// httpError is an error with an HTTP status, which the app can act on.
type httpError struct {
	status int
	text   string
}

func (p httpError) Error() string { return p.text }

func badRequest(format string, args ...any) error {
	return httpError{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

// reply writes a JSON response.
func reply(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
}

type errorResponse struct {
	Error string `json:"error"`
}

// fail writes an error response.
func fail(w http.ResponseWriter, err error) {
	p := toHTTPError(err)
	reply(w, p.status, errorResponse{p.text})
}

const unavailableMessage = "the cluster's key-value store is unavailable or timed out; try again (a write may already have been applied)"

func toHTTPError(err error) httpError {
	var p httpError
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &p):
		return p
	case errors.As(err, &large):
		return httpError{http.StatusRequestEntityTooLarge, fmt.Sprintf("request too large: at most %d bytes", large.Limit)}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrNoSpace):
		return httpError{http.StatusInsufficientStorage, "app storage quota exceeded; delete some data first"}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrRequestTooLarge):
		return httpError{http.StatusRequestEntityTooLarge, "request too large"}
	case errors.Is(err, appetcd.ErrResponseTooLarge):
		return httpError{http.StatusRequestEntityTooLarge, status.Convert(err).Message()}
	case status.Code(err) == codes.ResourceExhausted:
		return httpError{http.StatusTooManyRequests, status.Convert(err).Message()}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted):
		return httpError{http.StatusGone, "revision has been compacted; start again without it"}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), unavailable(err):
		return httpError{http.StatusServiceUnavailable, unavailableMessage}
	}
	return httpError{http.StatusInternalServerError, status.Convert(err).Message()}
}

// unavailable reports whether err means that the etcd cluster for app data was unreachable or had
// no leader.
func unavailable(err error) bool {
	var known rpctypes.EtcdError
	if errors.As(rpctypes.Error(err), &known) {
		return known.Code() == codes.Unavailable
	}
	return status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded
}

// jsonStream writes a streaming response of newline-delimited JSON.
type jsonStream struct {
	w       http.ResponseWriter
	started bool
}

// begin sends the response header, if it has not been sent yet.
func (l *jsonStream) begin() {
	if !l.started {
		l.started = true
		l.w.Header().Set("Content-Type", "application/x-ndjson")
		l.w.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(l.w).Flush()
	}
}

func (l *jsonStream) write(v any) error {
	l.begin()
	if err := json.NewEncoder(l.w).Encode(v); err != nil {
		return err
	}
	return http.NewResponseController(l.w).Flush()
}

// heartbeat writes an empty line.
func (l *jsonStream) heartbeat() error {
	if _, err := io.WriteString(l.w, "\n"); err != nil {
		return err
	}
	return http.NewResponseController(l.w).Flush()
}

// finish reports err as the last line if the stream has started, and otherwise returns err.
func (l *jsonStream) finish(err error) error {
	if l.started && err != nil {
		_ = l.write(errorResponse{toHTTPError(err).text})
		return nil
	}
	return err
}

func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if large := (*http.MaxBytesError)(nil); err != nil && !errors.As(err, &large) && !errors.Is(err, errTooMuchInput) {
		return nil, badRequest("read request body: %v", err)
	}
	return body, err
}

// duration parses a query parameter such as 30s. A limit of 0 means no upper bound.
func duration(r *http.Request, name string, fallback, limit time.Duration) (time.Duration, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return fallback, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || limit > 0 && d > limit {
		return 0, badRequest("invalid %s=%s: want a duration such as 30s%s", name, text, atMost(limit))
	}
	return d, nil
}

func atMost(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return ", at most " + d.String()
}

// wrongMethod returns an error that lists the allowed methods.
func wrongMethod(r *http.Request, allowed ...string) error {
	return httpError{
		http.StatusMethodNotAllowed,
		fmt.Sprintf("%s %s: method not allowed; use %s", r.Method, r.URL.Path, strings.Join(allowed, ", ")),
	}
}

// checkName validates the name of a lock or queue.
func checkName(what, name string) error {
	if name == "" || len(name) > maxName || strings.Contains(name, "/") {
		return badRequest("invalid %s name %q: use 1 to %d characters without /", what, name, maxName)
	}
	return nil
}
