package etcd

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/connectivity"

	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

// This file sends a request to the voter from which the client has heard last (docs/decisions/0129). A connection to a voter
// that has lost power looks healthy until it is used. In plain rotation, one of the requests of a takeover would therefore wait
// for silenceWatch. Lease renewals have moved on to a live voter long before.

// avoidTime is how long a voter is not preferred after a request to it has failed. Its refusals are data too.
const avoidTime = time.Second

// lastHeard holds the address of the voter that has sent data most recently. The zero value prefers none.
type lastHeard struct {
	atomic.Pointer[string]
	failed atomic.Pointer[failure]
}

type failure struct {
	address string
	at      time.Time
}

// preferenceKey is the context key of the address to which a request should go.
type preferenceKey struct{}

// PreferOwn returns a context whose requests go to this server's own member, if the client is connected to it.
func (p *Session) PreferOwn(ctx context.Context) context.Context {
	return context.WithValue(ctx, preferenceKey{}, multipath.HostPort(p.Server.GetAddress(), p.Server.GetEtcdPort()))
}

// prefer is a grpc.UnaryClientInterceptor. The retry after a failure goes to the next voter in the rotation.
func (h *lastHeard) prefer(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if ctx.Value(preferenceKey{}) != nil {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	address := h.Load()
	if f := h.failed.Load(); address == nil || f != nil && f.address == *address && time.Since(f.at) < avoidTime {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	err := invoke(context.WithValue(ctx, preferenceKey{}, *address), method, req, reply, cc, opts...)
	if err != nil {
		h.failed.Store(&failure{*address, time.Now()})
	}
	return err
}

const (
	// balancerName names a policy that is like round_robin, but obeys preferenceKey.
	balancerName  = "argon_preferred_voter"
	serviceConfig = `{"loadBalancingConfig": [{"` + balancerName + `": {}}]}`
)

func init() { balancer.Register(balancerBuilder{}) } // gRPC accepts a policy only through its registry.

type balancerBuilder struct{}

func (balancerBuilder) Name() string { return balancerName }

func (balancerBuilder) Build(cc balancer.ClientConn, o balancer.BuildOptions) balancer.Balancer {
	return endpointsharding.NewBalancer(preferringConn{cc}, o, balancer.Get(pickfirst.Name).Build, endpointsharding.Options{})
}

// preferringConn wraps the pickers of endpointsharding, which rotate.
type preferringConn struct{ balancer.ClientConn }

func (c preferringConn) UpdateState(s balancer.State) {
	p := preferringPicker{rotation: s.Picker, ready: map[string]balancer.Picker{}}
	for _, child := range endpointsharding.ChildStatesFromPicker(s.Picker) {
		if child.State.ConnectivityState == connectivity.Ready {
			p.ready[child.Endpoint.Addresses[0].Addr] = child.State.Picker
		}
	}
	s.Picker = p
	c.ClientConn.UpdateState(s)
}

type preferringPicker struct {
	rotation balancer.Picker
	ready    map[string]balancer.Picker
}

func (p preferringPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	if address, _ := info.Ctx.Value(preferenceKey{}).(string); p.ready[address] != nil {
		return p.ready[address].Pick(info)
	}
	return p.rotation.Pick(info)
}
