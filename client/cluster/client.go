package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// Socket is the path of the services socket inside an app instance.
const Socket = "/run/argon/cluster.sock"

var (
	// ErrNotFound is returned when a key or job does not exist.
	ErrNotFound = errors.New("not found")
	// ErrChanged is returned when a key is not at the revision that a conditional write expects.
	ErrChanged = errors.New("revision mismatch")
	// ErrLost is returned when a task has been reassigned to another worker or a lock is held by
	// another instance.
	ErrLost = errors.New("the lock or task is held by another owner")
	// ErrUnavailable is returned when the cluster temporarily cannot serve a request. A write that
	// fails with it may still have been applied.
	ErrUnavailable = errors.New("cluster temporarily unavailable")
	// ErrFull is returned when the app has reached its storage quota.
	ErrFull = errors.New("app storage quota exceeded")
)

// maxIdle is the maximum number of idle connections kept for reuse.
const maxIdle = 16

// retryPause is the delay between attempts in loops that retry until they are canceled.
const retryPause = 200 * time.Millisecond

// Client gives an app instance access to the cluster services. It is safe for concurrent use.
type Client struct {
	socket string
	http   *http.Client
}

// Connect returns a client for the instance's services socket. The client connects on first use.
func Connect() *Client { return ConnectTo(Socket) }

// ConnectTo is like Connect but uses the given socket path.
func ConnectTo(socket string) *Client {
	return &Client{socket: socket, http: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
		MaxIdleConnsPerHost: maxIdle,
	}}}
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Etcd returns an endpoint that any etcd client can use to reach the app's private keyspace:
//
//	clientv3.New(clientv3.Config{Endpoints: []string{c.Etcd()}})
func (c *Client) Etcd() string { return "unix://" + c.socket }

// Instance identifies an instance of the app.
type Instance struct {
	Index  int    `json:"instance"`
	Server string `json:"server"`
	Zone   string `json:"zone"`
	// Epoch increases each time the instance is assigned to a server.
	Epoch uint64 `json:"epoch"`
}

// Self returns the calling instance and the name of its app.
func (c *Client) Self(ctx context.Context) (instance Instance, app string, err error) {
	var self struct {
		Instance
		App string `json:"app"`
	}
	err = c.call(ctx, http.MethodGet, "/", nil, &self)
	return self.Instance, self.App, err
}

// header is an HTTP request header.
type header struct{ name, value string }

// do sends a request. The caller must close the response body.
func (c *Client) do(ctx context.Context, method, path string, body []byte, headers ...header) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://argon"+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	for _, h := range headers {
		r.Header.Set(h.name, h.value)
	}
	res, err := c.http.Do(r)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	if res.StatusCode < http.StatusMultipleChoices {
		return res, nil
	}
	defer res.Body.Close()
	return nil, responseError(method+" "+path, res)
}

// responseError converts a non-2xx response to an error.
func responseError(request string, res *http.Response) error {
	var payload struct{ Error string }
	if err := json.NewDecoder(res.Body).Decode(&payload); err != nil {
		payload.Error = res.Status
	}
	kind := map[int]error{
		http.StatusNotFound: ErrNotFound, http.StatusPreconditionFailed: ErrChanged, http.StatusConflict: ErrLost,
		http.StatusServiceUnavailable: ErrUnavailable, http.StatusTooManyRequests: ErrUnavailable, http.StatusInsufficientStorage: ErrFull,
	}[res.StatusCode]
	if kind == nil {
		return fmt.Errorf("%s: %s", request, payload.Error)
	}
	return fmt.Errorf("%s: %w: %s", request, kind, payload.Error)
}

// call sends a request and decodes the JSON response into the value that the "to" parameter points
// at. If that parameter is nil, the response is not decoded.
func (c *Client) call(ctx context.Context, method, path string, body []byte, to any, headers ...header) error {
	res, err := c.do(ctx, method, path, body, headers...)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if to == nil {
		_, err = io.Copy(io.Discard, res.Body)
	} else {
		err = json.NewDecoder(res.Body).Decode(to)
	}
	if err != nil {
		return fmt.Errorf("%s %s: read response: %w", method, path, err)
	}
	return nil
}

// read sends a request and returns the raw response body.
func (c *Client) read(ctx context.Context, method, path string) ([]byte, *http.Response, error) {
	res, err := c.do(ctx, method, path, nil)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return nil, nil, fmt.Errorf("%s %s: %w: %w", method, path, ErrUnavailable, err)
	}
	return body, res, nil
}

// follow yields the values of a streaming response and reconnects whenever the stream ends. It
// returns when ctx is done, a permanent error occurs or yield returns false.
func follow[T any](ctx context.Context, c *Client, path func() string, yield func(T, error) bool) {
	for ctx.Err() == nil {
		more, err := followOnce(ctx, c, path(), yield)
		if !more {
			return
		}
		if err != nil && !errors.Is(err, ErrUnavailable) && ctx.Err() == nil {
			var none T
			yield(none, err)
			return
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
	}
}

func followOnce[T any](ctx context.Context, c *Client, path string, yield func(T, error) bool) (more bool, err error) {
	res, err := c.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return true, err
	}
	defer res.Body.Close()
	for lines := json.NewDecoder(res.Body); ; {
		var line json.RawMessage
		if lines.Decode(&line) != nil {
			return true, nil
		}
		var payload struct{ Error string }
		if _ = json.Unmarshal(line, &payload); payload.Error != "" {
			return true, fmt.Errorf("%w: %s", ErrUnavailable, payload.Error)
		}
		var v T
		if err := json.Unmarshal(line, &v); err != nil {
			return true, fmt.Errorf("%s: read response: %w", path, err)
		}
		if !yield(v, nil) {
			return false, nil
		}
	}
}
