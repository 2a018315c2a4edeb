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
	// maxBody is how large a value or a task may be. etcd takes a little more at once.
	maxBody = 1 << 20
	// maxName is how long a name or a key may be.
	maxName = 1024
)

// problem is an error that the program can do something about.
type problem struct {
	status int
	text   string
}

func (p problem) Error() string { return p.text }

func badRequest(format string, args ...any) error {
	return problem{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

// reply answers with JSON.
func reply(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // whoever asked has gone
}

type failure struct {
	Error string `json:"error"`
}

// fail answers with what went wrong.
func fail(w http.ResponseWriter, err error) {
	p := explain(err)
	reply(w, p.status, failure{p.text})
}

const away = "the cluster's keys can't be reached now, or took too long: try again; if this was a change, it may have been made"

func explain(err error) problem {
	var p problem
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &p):
		return p
	case errors.As(err, &large):
		return problem{http.StatusRequestEntityTooLarge, fmt.Sprintf("too large: at most %d bytes", large.Limit)}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrNoSpace):
		return problem{http.StatusInsufficientStorage, "the program keeps as much as it may: delete something first"}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrRequestTooLarge):
		return problem{http.StatusRequestEntityTooLarge, "too large"}
	case errors.Is(err, appetcd.ErrResponseTooLarge):
		return problem{http.StatusRequestEntityTooLarge, status.Convert(err).Message()}
	case status.Code(err) == codes.ResourceExhausted:
		return problem{http.StatusTooManyRequests, status.Convert(err).Message()}
	case errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted):
		return problem{http.StatusGone, "that revision is too old: begin anew without it"}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), unavailable(err):
		return problem{http.StatusServiceUnavailable, away}
	}
	return problem{http.StatusInternalServerError, err.Error()}
}

// unavailable reports whether the shared etcd could not be reached, or had no leader.
func unavailable(err error) bool {
	var known rpctypes.EtcdError
	if errors.As(rpctypes.Error(err), &known) {
		return known.Code() == codes.Unavailable
	}
	return status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded
}

// lines answers with one line of JSON after the other, as there is news.
type lines struct {
	w     http.ResponseWriter
	begun bool
}

// begin lets who asked know that there will be some.
func (l *lines) begin() {
	if !l.begun {
		l.begun = true
		l.w.Header().Set("Content-Type", "application/x-ndjson")
		l.w.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(l.w).Flush()
	}
}

func (l *lines) write(v any) error {
	l.begin()
	if err := json.NewEncoder(l.w).Encode(v); err != nil {
		return err
	}
	return http.NewResponseController(l.w).Flush()
}

// beat is a line without news.
func (l *lines) beat() error {
	if _, err := io.WriteString(l.w, "\n"); err != nil {
		return err
	}
	return http.NewResponseController(l.w).Flush()
}

// end says why there are no more, to who can still be told.
func (l *lines) end(err error) error {
	if l.begun && err != nil {
		_ = l.write(failure{explain(err).text})
		return nil
	}
	return err
}

func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if large := (*http.MaxBytesError)(nil); err != nil && !errors.As(err, &large) && !errors.Is(err, errTooMuchInput) {
		return nil, badRequest("read the request: %v", err)
	}
	return body, err
}

// duration reads a time such as 30s from the query; most 0: without bound.
func duration(r *http.Request, name string, otherwise, most time.Duration) (time.Duration, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return otherwise, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || most > 0 && d > most {
		return 0, badRequest("%s=%s: give a time such as 30s%s", name, text, atMost(most))
	}
	return d, nil
}

func atMost(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return ", at most " + d.String()
}

// wrongMethod tells which there are.
func wrongMethod(r *http.Request, allowed ...string) error {
	return problem{http.StatusMethodNotAllowed, fmt.Sprintf("%s %s: use %s", r.Method, r.URL.Path, strings.Join(allowed, ", "))}
}

// checkName refuses what can't be the name of a lock or a queue.
func checkName(what, name string) error {
	if name == "" || len(name) > maxName || strings.Contains(name, "/") {
		return badRequest("%q is no name of a %s: use 1 to %d characters without /", name, what, maxName)
	}
	return nil
}
