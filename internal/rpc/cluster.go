package rpc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement/balance"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

const (
	defaultTokenTTL  = time.Hour
	maxTokenTTL      = 30 * 24 * time.Hour
	maxTokenServers  = 1000
	defaultClientTTL = 365 * 24 * time.Hour
	maxClientTTL     = 10 * 365 * 24 * time.Hour
	// statusTimeout is how long Status waits for a majority before it says
	// that there is none.
	statusTimeout = 2 * time.Second
)

type clusterService struct{ *API }

func (s clusterService) Init(ctx context.Context, req *connect.Request[argonv1.InitRequest]) (*connect.Response[argonv1.InitResponse], error) {
	m := req.Msg
	if err := checkName("cluster", m.GetClusterName()); err != nil {
		return nil, err
	}
	if err := checkNewServer(m.GetServerName(), m.GetZone()); err != nil {
		return nil, err
	}
	if err := checkSettings(m.GetSettings()); err != nil {
		return nil, err
	}
	if err := s.checkFirstNetwork(m.GetSubnets()); err != nil {
		return nil, err
	}
	res, err := s.local.Init(ctx, m)
	if err == nil && record.HasCapability(res.GetServer(), record.CapNetworks) {
		err = s.makeFirstNetwork(ctx, m.GetSubnets())
	}
	return answer(res, err)
}

func (s clusterService) Join(ctx context.Context, req *connect.Request[argonv1.JoinRequest]) (*connect.Response[argonv1.JoinResponse], error) {
	m := req.Msg
	if err := checkNewServer(m.GetServerName(), m.GetZone()); err != nil {
		return nil, err
	}
	if m.GetAddress() == "" || m.GetToken() == "" {
		return nil, invalid("joining needs the address of a server with the vote role, and a token from `argon token create` there")
	}
	res, err := s.local.Join(ctx, m)
	return answer(res, err)
}

func checkNewServer(name, zone string) error {
	if err := checkName("server", name); err != nil {
		return err
	}
	return checkZone(zone)
}

// maxCPUOvercommit leaves guests at least a hundredth of a CPU.
const maxCPUOvercommit = 100

// leastBalanceRate catches a rate whose unit was forgotten.
const leastBalanceRate = 1 << 20

const maxScrubInterval = 100 * 365 * 24 * time.Hour

func checkSettings(set *argonv1.Settings) error {
	for _, s := range []struct {
		what     string
		time     *durationpb.Duration
		min, max time.Duration
	}{
		{"lease", set.GetLease(), 2 * time.Second, time.Minute},
		{"replica grace", set.GetReplicaGrace(), time.Second, 30 * 24 * time.Hour},
		{"voter grace", set.GetVoterGrace(), time.Second, 30 * 24 * time.Hour},
		{"scrub interval", set.GetScrubInterval(), time.Second, maxScrubInterval},
	} {
		if t := s.time.AsDuration(); t != 0 && (t < s.min || t > s.max || t%time.Second != 0) {
			return invalid("the %s time: %v: give %v to %v, in whole seconds", s.what, t, s.min, s.max)
		}
	}
	if _, _, err := balance.ParseHours(set.GetBalanceHours()); err != nil {
		return invalid("when things move so that servers are evenly full: %w", err)
	}
	if err := fetch.CheckAllowList(set.GetImportAllow()); err != nil {
		return invalid("import allow list: %w", err)
	}
	if rate := set.GetBalanceBytesPerSecond(); rate > 0 && rate < leastBalanceRate {
		return invalid("servers filled by %d bytes a second: give 1 MiB at least, or 0 for no limit", rate)
	}
	if name, all := set.GetCpuModel(), record.ProcessorModels(); name != "" && all[name] == 0 {
		return invalid("processors %.40q: give auto, v1 to v4, host, or one of %s", name, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
	}
	if p := set.GetCpuLevel(); !known(p) {
		return invalid("processors %d: give auto, v1, v2, v3, v4 or host", p)
	}
	if n := set.GetCpuOvercommit(); n > maxCPUOvercommit {
		return invalid("%d virtual CPUs for each CPU: give 1 to %d", n, maxCPUOvercommit)
	}
	return checkUnpackedImageLimit(set.GetMaxUnpackedImageBytes())
}

func (s clusterService) Admit(ctx context.Context, req *connect.Request[argonv1.AdmitRequest]) (*connect.Response[argonv1.AdmitResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if err := checkNewServer(req.Msg.GetServer().GetMeta().GetName(), req.Msg.GetServer().GetZone()); err != nil {
		return nil, err
	}
	res, err := p.Members.Admit(ctx, req.Msg)
	return answer(res, err)
}

// RenewCertificate is for servers. It is no failure of this one that it refuses who is none.
func (s clusterService) RenewCertificate(ctx context.Context, req *connect.Request[argonv1.RenewCertificateRequest]) (*connect.Response[argonv1.RenewCertificateResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	res, err := p.Members.Renew(ctx, req.Msg)
	return answer(res, err)
}

func (s clusterService) RotateCa(ctx context.Context, _ *connect.Request[argonv1.RotateCaRequest]) (*connect.Response[argonv1.RotateCaResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	c, err := p.Members.RotateCA(ctx)
	if err != nil {
		return nil, noQuorum(ctx, err)
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", c.GetId(), c.GetName(), "authority-changes", "another authority begins to take the place of the present one")
	return answer(&argonv1.RotateCaResponse{Cluster: c}, nil)
}

func (s clusterService) Status(ctx context.Context, _ *connect.Request[argonv1.StatusRequest]) (*connect.Response[argonv1.StatusResponse], error) {
	res := &argonv1.StatusResponse{Version: s.local.Version()}
	res.State, res.Detail = s.local.Condition()
	p := s.local.Parts()
	if p == nil {
		return connect.NewResponse(res), nil
	}
	bounded, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if p.View.State().Of != "" {
		res.State = argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM
		res.Detail = "no voter answers; what is shown is only what concerns this server"
	} else if _, err := p.fresh(bounded); err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		res.State = argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM
		res.Detail = "no majority of the voters answers; what is shown was true when one last did"
	} else {
		res.LeaderId = p.Members.LeaderID(bounded)
		// Without it, if the voter that was asked does not answer in time.
		res.Catalog, _ = p.Members.CatalogLoad(bounded)
	}
	st := p.View.State()
	fillStatus(res, st, p.askedAt(ctx), p.Now())
	if st.Of == "" {
		res.SpareCapacity = machines.Reserve(p.Ledgers.Of(st))
		res.Survivability = survivability(st, res.GetSpareCapacity())
	}
	scopeOf(ctx, st).redactStatus(res)
	if callerOf(ctx).By != nil {
		res.Version = res.GetServer().GetVersion()
	}
	return connect.NewResponse(res), nil
}

func fillStatus(res *argonv1.StatusResponse, st *catalog.State, serverID string, now time.Time) {
	res.Cluster, res.Server = st.Cluster, st.Servers.Get(serverID)
	for _, s := range sorted(&st.Servers) {
		res.Servers = append(res.Servers, serverView(st, s))
	}
	countWorkloads(res, st)
	res.VolumesTotal = uint32(st.Volumes.Len())
	for v := range st.Volumes.Values() {
		if health, _ := volumeHealth(st, v); health == degraded || health == unavailable {
			res.VolumesDegraded++
		}
	}
	if res.Catalog != nil {
		res.Catalog.Full = st.Full
	}
	res.CaRotationBlockers = caWaits(st, now)
	res.Warnings = allWarnings(st, res.Catalog, now)
}

func allWarnings(st *catalog.State, load *argonv1.CatalogUsage, now time.Time) []string {
	return slices.Concat(catalogWarnings(load), warnings(st), certificateWarnings(st, now), caWarnings(st, now))
}

// Warnings are those that Status has, of what this server knows.
func (p *Parts) Warnings(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	load, _ := p.Members.CatalogLoad(ctx) // without it, as there
	st := p.View.State()
	if load != nil {
		load.Full = st.Full
	}
	return allWarnings(st, load, p.Now())
}

// SetCluster changes what is given.
func (s clusterService) SetCluster(ctx context.Context, req *connect.Request[argonv1.SetClusterRequest]) (*connect.Response[argonv1.SetClusterResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	set, mask := req.Msg.GetSettings(), req.Msg.GetUpdateMask().GetPaths()
	if req.Msg.UpdateMask == nil {
		mask = said(set.ProtoReflect(), "")
	}
	if err := checkSettings(set); err != nil {
		return nil, err
	}
	for _, path := range mask {
		if err := setField((&argonv1.Settings{}).ProtoReflect(), set.ProtoReflect(), path); err != nil {
			return nil, invalid("the cluster's settings: %w", err)
		}
	}
	if slices.Contains(mask, "lease") && set.GetLease().AsDuration() == 0 {
		return nil, invalid("a lease of 0: give 2 s at least")
	}
	if slices.Contains(mask, "replica_grace") && set.GetReplicaGrace().AsDuration() == 0 || slices.Contains(mask, "voter_grace") && set.GetVoterGrace().AsDuration() == 0 {
		return nil, invalid("a grace time of 0: give 1 s at least")
	}
	if slices.Contains(mask, "cpu_overcommit") && set.GetCpuOvercommit() == 0 {
		return nil, invalid("0 virtual CPUs for each CPU: give 1 to %d", maxCPUOvercommit)
	}
	bounded, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	c, err := p.Store.ChangeCluster(bounded, func(c *argonv1.Cluster) {
		if c.Settings == nil {
			c.Settings = &argonv1.Settings{}
		}
		for _, path := range mask {
			_ = setField(c.GetSettings().ProtoReflect(), set.ProtoReflect(), path) // it is one: see above
		}
	})
	if err != nil {
		return nil, noQuorum(ctx, err)
	}
	return answer(&argonv1.SetClusterResponse{Cluster: c}, nil)
}

func (s clusterService) CreateToken(ctx context.Context, req *connect.Request[argonv1.CreateTokenRequest]) (*connect.Response[argonv1.CreateTokenResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	ttl := req.Msg.GetTtl().AsDuration()
	if ttl == 0 {
		ttl = defaultTokenTTL
	}
	if ttl > maxTokenTTL {
		return nil, invalid("a token for %v: at most %v", ttl, maxTokenTTL)
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	servers := max(req.Msg.GetServers(), 1)
	if servers > maxTokenServers {
		return nil, invalid("a token for %d servers: at most %d", servers, maxTokenServers)
	}
	for _, role := range req.Msg.GetRoles() {
		if !known(role) {
			return nil, invalid("invalid role %d for a token (want compute, store or vote)", role)
		}
	}
	token, record, err := p.Members.CreateToken(ctx, servers, ttl, req.Msg.GetRoles()...)
	if err != nil {
		return nil, err
	}
	address := apiAddress(st.Servers.Get(p.ServerID))
	return answer(&argonv1.CreateTokenResponse{
		Token: token, Record: record, Address: address, InstallCommand: installCommand(address, p.Members.KeyPin(), token),
	}, nil)
}

func (s clusterService) ListTokens(ctx context.Context, req *connect.Request[argonv1.ListTokensRequest]) (*connect.Response[argonv1.ListTokensResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if _, err := p.fresh(ctx); err != nil {
		return nil, err
	}
	tokens, err := p.Members.ListTokens(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, few(tokens, func(t *argonv1.Token) string { return byTime(t, t.GetId()) }), func(*argonv1.Token) bool { return true })
	return answer(&argonv1.ListTokensResponse{Tokens: list, NextPageToken: next}, err)
}

func (s clusterService) DeleteToken(ctx context.Context, req *connect.Request[argonv1.DeleteTokenRequest]) (*connect.Response[argonv1.DeleteTokenResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if _, err := p.fresh(ctx); err != nil {
		return nil, err
	}
	err = p.Members.DeleteToken(ctx, req.Msg.GetId())
	if errors.Is(err, catalog.ErrNotFound) {
		err = notFound("token", req.Msg.GetId())
	}
	return answer(&argonv1.DeleteTokenResponse{}, err)
}

func (s clusterService) IssueClientCertificate(ctx context.Context, req *connect.Request[argonv1.IssueClientCertificateRequest]) (*connect.Response[argonv1.IssueClientCertificateResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if err := checkName("client", req.Msg.GetName()); err != nil {
		return nil, err
	}
	ttl := req.Msg.GetTtl().AsDuration()
	if ttl == 0 {
		ttl = defaultClientTTL
	}
	if ttl < 0 || ttl > maxClientTTL {
		return nil, invalid("a client certificate for %v: at most %v", ttl, maxClientTTL)
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	by := callerName(st, p.askedAt(ctx), callerOf(ctx))
	pem, err := p.Members.IssueClient(ctx, req.Msg, ttl, by)
	if err != nil {
		return nil, fmt.Errorf("certificate for client %s: %w", req.Msg.GetName(), err)
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", "", req.Msg.GetName(), "client-created", "a client certificate was made by "+by)
	return answer(&argonv1.IssueClientCertificateResponse{
		CertificatePem: pem, CaCertificatePem: record.CABundle(st.Cluster), Servers: apiAddresses(st),
	}, nil)
}

// answer wraps what a handler returns.
func answer[R any](res *R, err error) (*connect.Response[R], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}
