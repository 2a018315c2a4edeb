// Package client is the Go client for Argon's API.
//
// It connects to a server, through its local unix socket or over HTTPS with a certificate or a token,
// and provides a typed client for every service. It contains no output formatting, and no
// operations that are reserved for servers.
package client

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
)

// DefaultDir is a server's default data directory, and DefaultPort is the default TCP port of its
// API.
const (
	DefaultDir  = "/var/lib/argon"
	DefaultPort = "7440"
)

const (
	dialTimeout = 5 * time.Second
	// An idle connection is pinged after pingAfter. A server that does not answer within
	// pingTimeout is considered dead, so that streams fail instead of blocking forever.
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
)

// ProjectHeader is the HTTP header that names the project of a call.
const ProjectHeader = "Argon-Project"

// TaskHeader is the response header that names each task which a unary call has started and which continues after it.
const TaskHeader = "Argon-Task"

// Options selects the server to connect to. Set either Socket, or Address and Credentials.
type Options struct {
	// Socket is the path of a server's admin socket. See [SocketPath].
	Socket string
	// Address is the "host" or "host:port" of any server in the cluster. It may be a
	// comma-separated list, in which case the first server that responds is used.
	Address string
	// Credentials is required with Address.
	Credentials *Credentials
	// Project is the project in which calls act. If it is empty, they act in the default project, and
	// lists of events and tasks cover all projects.
	Project string
	// PinNames makes a call fail if an object that a recent call named has been replaced by another with
	// the same name. It suits a client that performs one task. See [PinHeader].
	PinNames bool
	// Interceptors are applied to every call.
	Interceptors []connect.Interceptor
}

// Client holds the typed clients for a server's API. It connects on first use, and reconnects after
// a lost connection. It is safe for concurrent use.
type Client struct {
	Cluster   argonv1connect.ClusterServiceClient
	Servers   argonv1connect.ServerServiceClient
	Images    argonv1connect.ImageServiceClient
	Volumes   argonv1connect.VolumeServiceClient
	Snapshots argonv1connect.SnapshotServiceClient
	Machines  argonv1connect.MachineServiceClient
	Networks  argonv1connect.NetworkServiceClient
	Apps      argonv1connect.AppServiceClient
	Shares    argonv1connect.ShareServiceClient
	Secrets   argonv1connect.SecretServiceClient
	Events    argonv1connect.EventServiceClient
	Resources argonv1connect.ResourceServiceClient
	Documents argonv1connect.ApplyServiceClient

	Checkpoints argonv1connect.CheckpointServiceClient
	Access      argonv1connect.AccessServiceClient
	Auth        argonv1connect.AuthServiceClient
	Tasks       argonv1connect.TaskServiceClient
	Metrics     argonv1connect.MetricsServiceClient
	Notifiers   argonv1connect.NotifierServiceClient
	Backups     argonv1connect.BackupServiceClient
	DevicePools argonv1connect.DevicePoolServiceClient
	Watch       argonv1connect.WatchServiceClient

	transport *http.Transport
	remote    *remote // nil when using a socket
}

// LastServer returns the address of the server that the client last connected to. It is empty
// before the first connection, and when using a socket.
func (c *Client) LastServer() string {
	if c.remote == nil {
		return ""
	}
	return c.remote.lastAddress()
}

// SocketPath returns the path of the admin socket of the server with the given data directory.
func SocketPath(dir string) string {
	if filepath.Clean(dir) == DefaultDir {
		return "/run/argon/admin.sock"
	}
	return filepath.Join(dir, "run", "admin.sock")
}

// Dial returns a client without connecting, and fails only if the options are invalid. If the
// server is unreachable, the first call returns an error that is or wraps an [UnreachableError].
func Dial(o Options) (*Client, error) {
	switch {
	case o.Socket != "" && o.Address != "":
		return nil, errors.New("client: specify either a socket or an address, not both")
	case o.Socket != "":
		return newClient(socketTransport(o.Socket), "http://argon", o), nil
	case o.Address == "":
		return nil, errors.New("client: no socket or address specified")
	case o.Credentials == nil:
		return nil, fmt.Errorf("client: server %s: a client certificate is required; create one with `argon client create`", o.Address)
	}
	config, err := o.Credentials.tlsConfig()
	if err != nil {
		return nil, err
	}
	r := &remote{addresses: splitAddresses(o.Address), config: config}
	if len(r.addresses) == 0 {
		return nil, fmt.Errorf("client: no server address in %q", o.Address)
	}
	c := newClient(r.transport(), "https://"+serverName, o)
	c.remote = r
	return c, nil
}

func newClient(transport *http.Transport, url string, o Options) *Client {
	// Responses are not compressed, because gzip would limit an export to a fraction of a LAN's speed.
	with := connect.WithClientOptions(
		connect.WithAcceptCompression("gzip", nil, nil), connect.WithInterceptors(o.Interceptors...))
	header := http.Header{}
	if o.Project != "" {
		header.Set(ProjectHeader, o.Project)
	}
	if o.Credentials != nil && o.Credentials.Token != "" {
		header.Set("Authorization", "Bearer "+o.Credentials.Token)
	}
	h := &http.Client{Transport: withHeader{WithCancellation(transport), header}}
	if o.PinNames {
		h.Transport = &pinning{next: h.Transport}
	}
	return &Client{
		Cluster:     argonv1connect.NewClusterServiceClient(h, url, with),
		Servers:     argonv1connect.NewServerServiceClient(h, url, with),
		Images:      argonv1connect.NewImageServiceClient(h, url, with),
		Volumes:     argonv1connect.NewVolumeServiceClient(h, url, with),
		Snapshots:   argonv1connect.NewSnapshotServiceClient(h, url, with),
		Checkpoints: argonv1connect.NewCheckpointServiceClient(h, url, with),
		Machines:    argonv1connect.NewMachineServiceClient(h, url, with),
		Networks:    argonv1connect.NewNetworkServiceClient(h, url, with),
		Apps:        argonv1connect.NewAppServiceClient(h, url, with),
		Shares:      argonv1connect.NewShareServiceClient(h, url, with),
		Resources:   argonv1connect.NewResourceServiceClient(h, url, with),
		Documents:   argonv1connect.NewApplyServiceClient(h, url, with),
		Secrets:     argonv1connect.NewSecretServiceClient(h, url, with),
		Events:      argonv1connect.NewEventServiceClient(h, url, with),
		Access:      argonv1connect.NewAccessServiceClient(h, url, with),
		Auth:        argonv1connect.NewAuthServiceClient(h, url, with),
		Tasks:       argonv1connect.NewTaskServiceClient(h, url, with),
		Metrics:     argonv1connect.NewMetricsServiceClient(h, url, with),
		Notifiers:   argonv1connect.NewNotifierServiceClient(h, url, with),
		Backups:     argonv1connect.NewBackupServiceClient(h, url, with),
		DevicePools: argonv1connect.NewDevicePoolServiceClient(h, url, with),
		Watch:       argonv1connect.NewWatchServiceClient(h, url, with),
		transport:   transport,
	}
}

// Close closes idle connections. Calls in progress are not interrupted.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

func http2Config() *http.HTTP2Config {
	return &http.HTTP2Config{SendPingTimeout: pingAfter, PingTimeout: pingTimeout}
}

// socketTransport uses HTTP/2 without TLS, so that bidirectional streams also work on a unix
// socket.
func socketTransport(path string) *http.Transport {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	dialer := net.Dialer{Timeout: dialTimeout}
	return &http.Transport{
		Protocols: &protocols,
		HTTP2:     http2Config(),
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, "unix", path)
			if err != nil {
				return nil, &UnreachableError{At: path, Local: true, Err: err}
			}
			return conn, nil
		},
	}
}

// UnreachableError reports that the client could not connect to any server.
type UnreachableError struct {
	// At is the socket path or the network address.
	At string
	// Local is true if At is a socket path.
	Local bool
	Err   error
}

func (e *UnreachableError) Error() string {
	switch {
	case !e.Local:
		return fmt.Sprintf("no argon server answers at %s (%v): check the address, or try another server", e.At, e.Err)
	case errors.Is(e.Err, fs.ErrNotExist), errors.Is(e.Err, syscall.ECONNREFUSED):
		return fmt.Sprintf("no argon server answers at %s: start it with `argon server`", e.At)
	case errors.Is(e.Err, fs.ErrPermission):
		return fmt.Sprintf("no permission to use %s: run this command as the user that runs the server", e.At)
	}
	return fmt.Sprintf("no argon server answers at %s (%v): check that `argon server` is running", e.At, e.Err)
}

func (e *UnreachableError) Unwrap() error { return e.Err }

// withHeader adds header fields to every request.
type withHeader struct {
	next   http.RoundTripper
	header http.Header
}

func (t withHeader) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	maps.Copy(req.Header, t.header)
	return t.next.RoundTrip(req)
}
