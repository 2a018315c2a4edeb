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

// Socket is where a copy of a program finds the cluster.
const Socket = "/run/argon/cluster.sock"

var (
	// ErrNotFound: there is no such key, or no such job.
	ErrNotFound = errors.New("it is not there")
	// ErrChanged: the key is not at the revision that the change was to build on.
	ErrChanged = errors.New("it has changed")
	// ErrLost: the task was given to another worker, or the lock is another's.
	ErrLost = errors.New("it is another's")
	// ErrUnavailable: the cluster can't answer now; it may soon. What was to be changed may
	// have been.
	ErrUnavailable = errors.New("the cluster can't be reached now")
	// ErrFull: the program keeps as much as it may.
	ErrFull = errors.New("the program keeps as much as it may")
)

// maxIdle is how many connections are kept for the next requests.
const maxIdle = 16

// retryPause is between two attempts of what goes on until it is told to end.
const retryPause = 200 * time.Millisecond

// Client is a copy's way to the cluster. Safe for concurrent use.
type Client struct {
	socket string
	http   *http.Client
}

// Connect makes a client of the socket that every copy has. It connects when it is used.
func Connect() *Client { return ConnectTo(Socket) }

// ConnectTo is Connect for a socket elsewhere.
func ConnectTo(socket string) *Client {
	return &Client{socket: socket, http: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
		MaxIdleConnsPerHost: maxIdle,
	}}}
}

// Close ends connections that nothing uses.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Etcd is the endpoint for any client of etcd, which finds there an etcd of the program's
// own: clientv3.New(clientv3.Config{Endpoints: []string{c.Etcd()}}).
func (c *Client) Etcd() string { return "unix://" + c.socket }

// Instance is one of the program's.
type Instance struct {
	Index  int    `json:"instance"`
	Server string `json:"server"`
	Zone   string `json:"zone"`
	// Epoch grows each time the copy is given to a server.
	Epoch uint64 `json:"epoch"`
}

// Self is the copy that asks, and its program's name.
func (c *Client) Self(ctx context.Context) (copy Instance, app string, err error) {
	var self struct {
		Instance
		App string `json:"app"`
	}
	err = c.call(ctx, http.MethodGet, "/", nil, &self)
	return self.Instance, self.App, err
}

// request is a header's name and value, if there is one.
type header struct{ name, value string }

// do makes a request. The caller closes the answer's body.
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
	return nil, problem(method+" "+path, res)
}

// problem is what an answer says that is none.
func problem(request string, res *http.Response) error {
	var said struct{ Error string }
	if err := json.NewDecoder(res.Body).Decode(&said); err != nil {
		said.Error = res.Status
	}
	kind := map[int]error{
		http.StatusNotFound: ErrNotFound, http.StatusPreconditionFailed: ErrChanged, http.StatusConflict: ErrLost,
		http.StatusServiceUnavailable: ErrUnavailable, http.StatusTooManyRequests: ErrUnavailable, http.StatusInsufficientStorage: ErrFull,
	}[res.StatusCode]
	if kind == nil {
		return fmt.Errorf("%s: %s", request, said.Error)
	}
	return fmt.Errorf("%s: %w: %s", request, kind, said.Error)
}

// call makes a request and decodes the answer, if to is not nil.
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
		return fmt.Errorf("%s %s: read the answer: %w", method, path, err)
	}
	return nil
}

// read makes a request and returns the answer as it is.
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

// follow yields one value after the other as there is news, and begins anew where the
// answer ends, until ctx does, or there is an error that does not pass, or yield says so.
func follow[T any](ctx context.Context, c *Client, path func() string, yield func(T, error) bool) {
	for ctx.Err() == nil {
		going, err := followOnce(ctx, c, path(), yield)
		if !going {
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

func followOnce[T any](ctx context.Context, c *Client, path string, yield func(T, error) bool) (going bool, err error) {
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
		var said struct{ Error string }
		if _ = json.Unmarshal(line, &said); said.Error != "" {
			return true, fmt.Errorf("%w: %s", ErrUnavailable, said.Error)
		}
		var v T
		if err := json.Unmarshal(line, &v); err != nil {
			return true, fmt.Errorf("%s: read the answer: %w", path, err)
		}
		if !yield(v, nil) {
			return false, nil
		}
	}
}
