package clusters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/resource/webcert"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/schedule/clustershutdown"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	defaultTokenTTL  = time.Hour
	maxTokenTTL      = 30 * 24 * time.Hour
	maxTokenServers  = 1000
	defaultClientTTL = 365 * 24 * time.Hour
	maxClientTTL     = 10 * 365 * 24 * time.Hour
	// statusTimeout is how long Status waits for quorum before reporting that there is none.
	statusTimeout = 2 * time.Second
)

// Service implements the operations on the settings, join tokens, certificates and backups of a
// cluster.
type Service struct {
	Env *resource.Env
	// Backups holds the IDs of the confined servers that are receiving a copy of the catalog. All
	// Service values on one server must share the same map.
	Backups *sync.Map
}

// Bootstrap implements the cluster operations that are available even before this server belongs to
// a cluster.
type Bootstrap struct{ Local resource.Local }

func (s Bootstrap) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	if err := resource.CheckName("cluster", req.GetClusterName()); err != nil {
		return nil, err
	}
	if err := checkNewServer(req.GetServerName(), req.GetZone()); err != nil {
		return nil, err
	}
	if err := checkSettings(req.GetSettings()); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(schema.PopulatedPaths(req.GetSettings().ProtoReflect(), ""), isConsoleSetting) {
		return nil, resource.Invalidf("the console and ACME settings can be set only after the cluster is created")
	}
	if err := s.checkDefaultNetwork(req.GetSubnets()); err != nil {
		return nil, err
	}
	res, err := s.Local.Init(ctx, req)
	if err == nil && record.HasCapability(res.GetServer(), record.CapNetworks) {
		err = s.createDefaultNetwork(ctx, req.GetSubnets())
	}
	return res, err
}

func (s Bootstrap) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	if err := checkNewServer(req.GetServerName(), req.GetZone()); err != nil {
		return nil, err
	}
	if req.GetAddress() == "" || req.GetToken() == "" {
		return nil, resource.Errorf(resource.ReasonInvalid,
			"joining requires a join token and the address of a server that has the vote role").
			Suggest(resource.Remedy(resource.ActionCreate, "token", ""))
	}
	return s.Local.Join(ctx, req)
}

func checkNewServer(name, zone string) error {
	return cmp.Or(resource.CheckName("server", name), resource.CheckZone(zone))
}

// maxCPUOvercommit is the maximum number of vCPUs per physical CPU. At this limit, each vCPU still
// gets a hundredth of a CPU.
const maxCPUOvercommit = 100

// maxMemoryOvercommit is a percentage.
const maxMemoryOvercommit = 400

func invalidMemoryOvercommit(percent uint32) error {
	return resource.Invalidf("invalid memory overcommit %d%% (want %d%% to %d%%)", percent, record.NoMemoryOvercommit, maxMemoryOvercommit)
}

// minBalanceRate is the lowest rebalancing rate that can be configured, in bytes per second. The
// minimum rejects a rate that was mistakenly given without a unit.
const minBalanceRate = 1 << 20

const maxScrubInterval = 100 * 365 * 24 * time.Hour

func checkSettings(set *argonv1.Settings) error {
	for _, s := range []struct {
		what     string
		time     *durationpb.Duration
		min, max time.Duration
	}{
		{"lease", set.GetLease(), time.Second, time.Minute},
		{"replica grace", set.GetReplicaGrace(), time.Second, 30 * 24 * time.Hour},
		{"voter grace", set.GetVoterGrace(), time.Second, 30 * 24 * time.Hour},
		{"scrub interval", set.GetScrubInterval(), time.Second, maxScrubInterval},
	} {
		if t := s.time.AsDuration(); t != 0 && (t < s.min || t > s.max || t%time.Second != 0) {
			return resource.Invalidf("invalid %s %v (want %v to %v, in whole seconds)", s.what, t, s.min, s.max)
		}
	}
	if _, _, err := balance.ParseHours(set.GetBalanceHours()); err != nil {
		return resource.Invalidf("invalid rebalancing hours: %w", err)
	}
	if err := fetch.CheckAllowList(set.GetImportAllow()); err != nil {
		return resource.Invalidf("import allow list: %w", err)
	}
	if err := fetch.CheckCloudImages(set.GetCloudImages()); err != nil {
		return resource.Invalidf("%w", err)
	}
	if rate := set.GetBalanceBytesPerSecond(); rate > 0 && rate < minBalanceRate {
		return resource.Invalidf("invalid rebalancing rate of %d bytes per second (want at least 1 MiB, or 0 for no limit)", rate)
	}
	if name, all := set.GetCpuModel(), record.ProcessorModels(); name != "" && all[name] == 0 {
		return resource.Invalidf("unknown CPU model %.40q (want auto, v1 to v4, host, or one of %s)",
			name, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
	}
	if n := set.GetCpuOvercommit(); n > maxCPUOvercommit {
		return resource.Invalidf("invalid CPU overcommit %d (want 1 to %d vCPUs per CPU)", n, maxCPUOvercommit)
	}
	if n := set.GetMemoryOvercommitPercent(); n != 0 && (n < record.NoMemoryOvercommit || n > maxMemoryOvercommit) {
		return invalidMemoryOvercommit(n)
	}
	return checkUnpackedImageLimit(set.GetMaxUnpackedImageBytes())
}

func (s Service) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	if err := checkNewServer(req.GetServer().GetMeta().GetName(), req.GetServer().GetZone()); err != nil {
		return nil, err
	}
	return s.Env.Members.Admit(ctx, req)
}

// RenewCertificate renews the calling server's certificate. If the caller is not a server, it
// returns an ordinary rejection rather than an internal error.
func (s Service) RenewCertificate(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	return s.Env.Members.Renew(ctx, req)
}

func (s Service) RotateCa(ctx context.Context, _ *argonv1.RotateCaRequest) (*argonv1.RotateCaResponse, error) {
	c, err := s.Env.Members.RotateCA(ctx)
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", c.GetId(), c.GetName(), "ca-rotation-started", "CA rotation started")
	return &argonv1.RotateCaResponse{Cluster: c}, nil
}

func (s Bootstrap) Status(ctx context.Context, _ *argonv1.StatusRequest) (*argonv1.StatusResponse, error) {
	res := &argonv1.StatusResponse{Version: s.Local.Version()}
	res.State, res.Detail = s.Local.Condition()
	env := s.Local.Env()
	if env == nil {
		return res, nil
	}
	bounded, cancel := env.View.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if env.View.State().ScopeServerID != "" {
		res.State = argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM
		res.Detail = "no voter is responding; showing only the state that concerns this server"
	} else if _, err := env.CurrentState(bounded); err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		res.State = argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM
		res.Detail = "no quorum; showing the last state seen with quorum"
	} else {
		res.LeaderId = env.Members.LeaderID(bounded)
		// Catalog usage is omitted if the voter does not respond in time.
		res.Catalog, _ = env.Members.CatalogLoad(bounded)
	}
	st := env.View.State()
	fillStatus(res, st, env.EntryServer(ctx), env.Now())
	quorum := res.GetState() != argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM
	if quorum && st.ScopeServerID == "" { // A stale state says nothing about the next failure.
		res.SpareCapacity = workload.Reserve(env.Ledgers.Of(st))
		res.Survivability = survivability(st, res.GetSpareCapacity())
	}
	if !quorum && env.DescribeFrozen != nil {
		ctx, cancel := env.View.WithTimeout(ctx, statusTimeout)
		defer cancel()
		if frozen := env.DescribeFrozen(ctx); frozen != "" {
			res.Warnings = slices.Insert(res.Warnings, 0, frozen)
		}
	}
	resource.CallerScope(ctx, st).RedactStatus(res)
	if resource.CallerFrom(ctx).By != nil {
		res.Version = res.GetServer().GetVersion()
	}
	return res, nil
}

func fillStatus(res *argonv1.StatusResponse, st *catalog.State, serverID string, now time.Time) {
	res.Cluster, res.Server = st.Cluster, st.Servers.Get(serverID)
	for _, s := range resource.SortedRecords(&st.Servers) {
		res.Servers = append(res.Servers, apiview.Server(st, s))
	}
	resource.CountWorkloads(res, st, st.Machines.Values())
	res.Shutdown = clustershutdown.Progress(st)
	res.Stores = resource.MapViews(st, resource.SortedRecords(&st.Stores), stores.View)
	res.VolumesTotal = uint32(st.Volumes.Len())
	for v := range st.Volumes.Values() {
		health, _ := apiview.VolumeHealth(st, v)
		if driver.Impaired(health) {
			res.VolumesDegraded++
		}
	}
	if res.Catalog != nil {
		res.Catalog.Full = st.Full
	}
	const maxListed = 20
	for _, s := range backupplan.Uncovered(st) {
		if res.WithoutBackupTotal++; len(res.WithoutBackup) < maxListed {
			res.WithoutBackup = append(res.WithoutBackup, record.FormatSubject(s))
		}
	}
	blockers, warnings := caRotationBlockers(st, now), apiview.Hints(allWarnings(st, res.Catalog, now))
	res.CaRotationBlockers, res.Warnings = resource.Texts(blockers), resource.Texts(warnings)
	res.Hints = resource.Actionable(slices.Concat(blockers, warnings)...)
}

func allWarnings(st *catalog.State, load *argonv1.CatalogUsage, now time.Time) []apiview.Warning {
	catalogKey := "catalog-filling"
	if st.Full {
		catalogKey = "catalog-full"
	}
	return slices.Concat(
		apiview.Keyed(catalogKey, resource.PlainHints(apiview.CatalogWarnings(load))...),
		apiview.Warnings(st),
		apiview.StoreWarnings(st),
		apiview.TargetWarnings(st, now),
		backupplan.Warnings(st, now),
		CertificateWarnings(st, now),
		apiview.Keyed("ca-rotation-blocked", caWarnings(st, now)...),
		routes.Warnings(st, now),
		apiview.Keyed("console-ip", resource.PlainHints(consoleip.Warnings(st.Cluster))...),
		apiview.Keyed("console-certificate", resource.PlainHints(webcert.Warnings(st.Cluster, now))...),
	)
}

// Warnings returns the same warnings as Status, based on this server's view of the catalog.
func Warnings(ctx context.Context, env *resource.Env) []apiview.Warning {
	ctx, cancel := env.View.WithTimeout(ctx, statusTimeout)
	defer cancel()
	load, _ := env.Members.CatalogLoad(ctx) // optional, as in Status
	st := env.View.State()
	if load != nil {
		load.Full = st.Full
	}
	return allWarnings(st, load, env.Now())
}

// SetCluster updates the settings in the request's update mask or, without a mask, the populated
// ones.
func (s Service) SetCluster(ctx context.Context, req *argonv1.SetClusterRequest) (*argonv1.SetClusterResponse, error) {
	set, mask := cmp.Or(req.GetSettings(), &argonv1.Settings{}), req.GetUpdateMask().GetPaths()
	if req.UpdateMask == nil {
		mask = schema.PopulatedPaths(set.ProtoReflect(), "")
	}
	if err := checkSettings(set); err != nil {
		return nil, err
	}
	for _, path := range mask {
		if err := schema.SetField((&argonv1.Settings{}).ProtoReflect(), set.ProtoReflect(), path); err != nil {
			return nil, resource.Invalidf("update cluster settings: %w", err)
		}
	}
	if slices.Contains(mask, "lease") && set.GetLease().AsDuration() == 0 {
		return nil, resource.Invalidf("invalid lease duration 0 (want at least 1s)")
	}
	if slices.Contains(mask, "replica_grace") && set.GetReplicaGrace().AsDuration() == 0 ||
		slices.Contains(mask, "voter_grace") && set.GetVoterGrace().AsDuration() == 0 {
		return nil, resource.Invalidf("invalid grace period 0 (want at least 1s)")
	}
	if slices.Contains(mask, "cpu_overcommit") && set.GetCpuOvercommit() == 0 {
		return nil, resource.Invalidf("invalid CPU overcommit 0 (want 1 to %d vCPUs per CPU)", maxCPUOvercommit)
	}
	if slices.Contains(mask, "memory_overcommit_percent") && set.GetMemoryOvercommitPercent() == 0 {
		return nil, invalidMemoryOvercommit(0)
	}
	if err := s.checkConsole(ctx, set, mask); err != nil {
		return nil, err
	}
	return s.saveSettings(ctx, set, mask, req.GetValidateOnly())
}

func (s Service) saveSettings(
	ctx context.Context, set *argonv1.Settings, mask []string, validateOnly bool,
) (*argonv1.SetClusterResponse, error) {
	res := &argonv1.SetClusterResponse{}
	alter := func(c *argonv1.Cluster) { c.Settings = withSettings(c.GetSettings(), set, mask) }
	err := s.Env.UpdateOrValidate(ctx, validateOnly, func(st *catalog.State, txn *catalog.Txn) (err error) {
		if res.Cluster, err = txn.ChangeCluster(ctx, alter); err != nil {
			return resource.QuorumError(ctx, err)
		}
		return stores.GuardDefault(st, txn, set.GetDefaultStore())
	})
	if err != nil {
		return nil, err
	}
	return res, nil
}

func (s Service) CreateToken(ctx context.Context, req *argonv1.CreateTokenRequest) (*argonv1.CreateTokenResponse, error) {
	ttl := cmp.Or(req.GetTtl().AsDuration(), defaultTokenTTL)
	if ttl < 0 || ttl > maxTokenTTL {
		return nil, resource.Invalidf("invalid token TTL %v (limit %v)", ttl, maxTokenTTL)
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	servers := max(req.GetServers(), 1)
	if servers > maxTokenServers {
		return nil, resource.Invalidf("too many servers for one token: %d (limit %d)", servers, maxTokenServers)
	}
	token, record, err := s.Env.Members.CreateToken(ctx, servers, ttl, req.GetRoles()...)
	if err != nil {
		return nil, err
	}
	address := APIAddress(st.Servers.Get(s.Env.ServerID))
	return &argonv1.CreateTokenResponse{
		Token: token, Record: record, Address: address, InstallCommand: installCommand(address, s.Env.Members.KeyPin(), token),
	}, nil
}

func (s Service) ListTokens(ctx context.Context, req *argonv1.ListTokensRequest) (*argonv1.ListTokensResponse, error) {
	if _, err := s.Env.CurrentState(ctx); err != nil {
		return nil, err
	}
	tokens, err := s.Env.Members.ListTokens(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(ctx, req,
		resource.FromSlice(tokens, func(t *argonv1.Token) string { return resource.CreationKey(t, t.GetId()) }),
		func(*argonv1.Token) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.ListTokensResponse{Tokens: list, NextPageToken: next}, nil
}

func (s Service) DeleteToken(ctx context.Context, req *argonv1.DeleteTokenRequest) (*argonv1.DeleteTokenResponse, error) {
	if _, err := s.Env.CurrentState(ctx); err != nil {
		return nil, err
	}
	err := s.Env.Members.DeleteToken(ctx, req.GetId())
	if errors.Is(err, catalog.ErrNotFound) {
		err = resource.NotFound("token", req.GetId())
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.DeleteTokenResponse{}, nil
}

func (s Service) IssueClientCertificate(
	ctx context.Context, req *argonv1.IssueClientCertificateRequest,
) (*argonv1.IssueClientCertificateResponse, error) {
	if err := resource.CheckName("client", req.GetName()); err != nil {
		return nil, err
	}
	ttl := cmp.Or(req.GetTtl().AsDuration(), defaultClientTTL)
	if ttl < 0 || ttl > maxClientTTL {
		return nil, resource.Invalidf("invalid client certificate TTL %v (limit %v)", ttl, maxClientTTL)
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkMayIssue(ctx, st, req, ttl); err != nil {
		return nil, err
	}
	by := s.Env.CallerName(ctx)
	owner, err := s.certificateOwner(ctx, req)
	if err != nil {
		return nil, err
	}
	pem, issued, err := s.Env.Members.SignClient(ctx, req, ttl)
	if err == nil {
		issued.IssuedBy, issued.UserId, issued.User = by, owner.GetMeta().GetId(), owner.GetMeta().GetName()
		err = s.recordCertificate(ctx, req, ttl, issued)
	}
	if err != nil {
		return nil, fmt.Errorf("issue certificate for client %s: %w", req.GetName(), err)
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", "", req.GetName(), "client-created",
		"client certificate issued by "+by)
	return &argonv1.IssueClientCertificateResponse{
		CertificatePem: pem, CaCertificatePem: record.CABundle(st.Cluster), Servers: apiAddresses(st),
	}, nil
}

// checkUnpackedImageLimit validates the cluster's limit on container images. Zero selects the default.
func checkUnpackedImageLimit(n uint64) error {
	const least, most = resource.MiB, 1 << 40
	if n != 0 && (n < least || n > most) {
		return resource.Invalidf("invalid size limit for unpacked images %s (want %s to %s)",
			humanize.IBytes(n), humanize.IBytes(least), humanize.IBytes(most))
	}
	return nil
}
