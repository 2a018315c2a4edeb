package frontend

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/renameio/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/supervisor"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/proxy"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

const (
	// serviceID is the proxy's group and ID in the supervisor.
	serviceID = "proxy"
	// proxyCheckInterval is the longest time between passes. A pass also finds a proxy that has stopped working.
	proxyCheckInterval = 2 * time.Second
	// startTimeout is how long a proxy may take to stop, and to answer after its start.
	startTimeout = 10 * time.Second
	pollInterval = 100 * time.Millisecond
	// idleFactor keeps a stream of catalog changes from taking more than a tenth of a core.
	idleFactor = 9
)

// ProxyOptions configures a Proxy. All fields except Services are required.
type ProxyOptions struct {
	ServerID, Version string
	// Address is the server's address.
	Address string
	// RunDir is for the proxy's socket and configuration, and LogDir for its logs. The Proxy deletes both with the last route.
	RunDir, LogDir string
	Vault          webcert.Vault
	Bundle         func() *pki.Bundle
	// Services is nil if the server has no supervisor that runs as root.
	Services proc.ServiceRunner
	Log      *slog.Logger
}

// Proxy keeps this server's proxy process running and configured while the server knows of routes. The process outlives
// the daemon.
type Proxy struct {
	proxy.Client

	o       ProxyOptions
	status  atomic.Pointer[argonv1.ProxyStatus]
	changed chan struct{}

	// Only Run uses the remaining fields.

	// identity is the delegated certificate for the credentials in delegator.
	identity  pki.KeyPair
	delegator *pki.Bundle
	// certificates holds the decrypted certificates by host.
	certificates map[string]loadedCertificate
	// written is the digest of the configuration file.
	written string
}

type loadedCertificate struct {
	revision int64
	pair     *pki.KeyPair
}

// NewProxy returns a Proxy. The caller must call Run.
func NewProxy(o ProxyOptions) *Proxy {
	return &Proxy{Client: proxy.Client{Dir: o.RunDir}, o: o, changed: make(chan struct{}, 1)}
}

// Report returns the status for the server's record, which is nil while no proxy is needed.
func (p *Proxy) Report() *argonv1.ProxyStatus { return p.status.Load() }

// Changed returns a channel that is signalled when the result of Report changes.
func (p *Proxy) Changed() <-chan struct{} { return p.changed }

// Run runs until ctx is done, and leaves the process running.
func (p *Proxy) Run(ctx context.Context) error {
	view := p.o.Vault.View
	for ctx.Err() == nil {
		routesChanged := view.ChangedAmong(catalog.KindRoute)
		changed := view.ChangedAmong(catalog.KindRoute, catalog.KindDomain, catalog.KindMachine, catalog.KindApp, catalog.KindSecret,
			catalog.KindCluster)
		st := view.State()
		if st.Routes.Len() == 0 {
			p.report(nil)
			wait(ctx, routesChanged, p.retire(ctx))
			continue
		}
		began := time.Now()
		config, loadErr := p.encodeConfig(ctx, st)
		pause := idleFactor * time.Since(began)
		status := &argonv1.ProxyStatus{}
		if err := cmp.Or(p.apply(ctx, st, config), loadErr); err != nil {
			status.Problem = strings.ToValidUTF8(fmt.Sprintf("%.300s", err), "?")
		}
		if ctx.Err() == nil {
			p.report(status)
		}
		wait(ctx, nil, time.After(min(pause, retryInterval)))
		wait(ctx, changed, time.After(proxyCheckInterval))
	}
	return nil
}

func (p *Proxy) report(status *argonv1.ProxyStatus) {
	if proto.Equal(p.status.Swap(status), status) {
		return
	}
	if problem := status.GetProblem(); problem != "" {
		p.o.Log.Warn("cannot serve routes; retrying", "problem", problem)
	}
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

// retire stops the proxy and deletes its files. After a failure, it returns a timer for the next attempt.
func (p *Proxy) retire(ctx context.Context) <-chan time.Time {
	if _, err := os.Stat(p.o.RunDir); err != nil || p.o.Services == nil {
		return nil
	}
	p.certificates, p.written = nil, ""
	err := p.setServices(ctx)
	if err == nil || errors.Is(err, supervisor.ErrUnsupported) {
		err = errors.Join(os.RemoveAll(p.o.LogDir), os.RemoveAll(p.o.RunDir))
	}
	if err == nil {
		return nil
	}
	p.o.Log.Warn("failed to stop the proxy; retrying", "err", err)
	return time.After(proxyCheckInterval)
}

func (p *Proxy) setServices(ctx context.Context, desired ...proc.Service) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return proc.AwaitServices(ctx, p.o.Services, serviceID, desired)
}

// encodeConfig returns the configuration in JSON form. It may return one despite an error, without some certificates.
func (p *Proxy) encodeConfig(ctx context.Context, st *catalog.State) (_ []byte, err error) {
	if bundle := p.o.Bundle(); bundle != p.delegator {
		if p.identity, err = bundle.Delegate(); err != nil {
			return nil, err
		}
		p.delegator = bundle
	}
	c := configOf(st, p.o.ServerID)
	c.Identity = p.identity
	for _, ca := range p.delegator.Trusted {
		c.CAs = append(c.CAs, ca.Raw)
	}
	loadErr := p.addCertificates(ctx, st, c.Sites)
	encoded, err := json.Marshal(c)
	return encoded, cmp.Or(err, loadErr)
}

// addCertificates keeps a host's previous certificate if the current one fails to load.
func (p *Proxy) addCertificates(ctx context.Context, st *catalog.State, sites []proxy.Site) (failure error) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	loaded := map[string]loadedCertificate{}
	for i, site := range sites {
		secret := webcert.Secret(st, record.RouteCertificateSecret(site.Host))
		if secret == nil || len(site.Routes) == 0 {
			continue
		}
		entry := p.certificates[site.Host]
		if revision := secret.GetMeta().GetRevision(); entry.pair == nil || entry.revision != revision {
			pair, err := p.load(ctx, secret)
			if failure = cmp.Or(failure, err); err == nil {
				entry = loadedCertificate{revision, &pair}
			}
		}
		loaded[site.Host], sites[i].Certificate = entry, entry.pair
	}
	p.certificates = loaded
	return failure
}

func (p *Proxy) load(ctx context.Context, secret *catalogv1.Secret) (pki.KeyPair, error) {
	c, err := p.o.Vault.Load(ctx, secret)
	if err != nil {
		return pki.KeyPair{}, err
	}
	return pki.NewKeyPair(c.TLS)
}

func (p *Proxy) options(st *catalog.State) proxy.Options {
	o := proxy.Options{
		RunDir: p.o.RunDir, LogDir: filepath.Join(p.o.LogDir, "access"), Relay: hostPort(p.o.Address, layout.RelayPort), Version: p.o.Version,
	}
	if record.ServesRoutes(st.Servers.Get(p.o.ServerID)) {
		public := "" // All addresses, including the console IP.
		if record.Loopback(p.o.Address) {
			public = p.o.Address // The servers of a development cluster share one host.
		}
		o.HTTP, o.HTTPS = hostPort(public, record.HTTPPort), hostPort(public, record.HTTPSPort)
	}
	return o
}

// apply makes a proxy run with a configuration.
func (p *Proxy) apply(ctx context.Context, st *catalog.State, config []byte) error {
	if config == nil {
		return nil
	}
	if p.o.Services == nil {
		return errors.New("routes need a server that runs as root")
	}
	options, digest := p.options(st), proxy.Digest(config)
	if digest != p.written {
		if err := errors.Join(os.MkdirAll(options.RunDir, 0o700), renameio.WriteFile(options.ConfigFile(), config, 0o600)); err != nil {
			return err
		}
		p.written = digest
	}
	status, err := p.start(ctx, options)
	if err == nil && slices.ContainsFunc(slices.Collect(maps.Keys(status.Failures)), func(at string) bool { return isFree(ctx, options, at) }) {
		if err = p.setServices(ctx); err == nil {
			status, err = p.start(ctx, options)
		}
	}
	if err == nil && status.Digest != digest {
		err = p.Configure(ctx, config)
	}
	if err == nil && len(status.Failures) > 0 {
		err = errors.New(strings.Join(slices.Sorted(maps.Values(status.Failures)), "; "))
	}
	return err
}

// start starts the proxy unless it is running, and waits until it answers.
func (p *Proxy) start(ctx context.Context, options proxy.Options) (proxy.Status, error) {
	self, err := os.Executable()
	if err != nil {
		return proxy.Status{}, err
	}
	service := proc.Service{ID: serviceID, Command: append([]string{self}, options.Args()...), LogDir: p.o.LogDir}
	if err := p.setServices(ctx, service); err != nil {
		return proxy.Status{}, err
	}
	for deadline := time.Now().Add(startTimeout); ; {
		status, err := p.Status(ctx)
		if err == nil {
			return status, nil
		}
		if time.Now().After(deadline) || backoff.Sleep(ctx, pollInterval) != nil {
			return status, fmt.Errorf("%w; its log is in %s", err, p.o.LogDir)
		}
	}
}

// isFree reports whether one of a proxy's addresses can be opened now.
func isFree(ctx context.Context, o proxy.Options, address string) bool {
	if address == "" || !slices.Contains([]string{o.HTTP, o.HTTPS, o.Relay}, address) {
		return false
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	return err == nil && ln.Close() == nil
}

// AccessLog returns the last entries that this server has in a route's access log, oldest first.
func (p *Proxy) AccessLog(ctx context.Context, routeID string, lines int) (list []*argonv1.RouteRequest, err error) {
	entries, err := p.ReadLog(ctx, routeID, lines)
	for _, e := range entries {
		list = append(list, &argonv1.RouteRequest{
			Time: timestamppb.New(e.Time), Client: e.Client, Method: e.Method, Host: e.Host, Path: e.Path, Status: uint32(e.Status),
			ResponseBytes: e.Bytes, Duration: durationpb.New(e.Duration), UserAgent: e.UserAgent, Error: e.Error,
		})
	}
	return list, err
}
