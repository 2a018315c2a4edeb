package maintenance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Runner compacts and defragments both etcds and enforces their quotas. All fields are required.
type Runner struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Catalog and Apps are this server's members of the catalog etcd and of the app etcd.
	Catalog, Apps *etcd.Member
	// CatalogQuota is the maximum size of the catalog, in bytes.
	CatalogQuota int64
	// DiskFull reports whether the file system of etcd's data is full.
	DiskFull func() bool
	// Boottime is the monotonic clock.
	Boottime func() time.Duration
	Log      *slog.Logger
}

const (
	// Interval is how often the database size of the local etcd member is checked. This check is
	// cheap. The other members are queried only once every fullCheckEvery checks.
	Interval       = 500 * time.Millisecond
	fullCheckEvery = 120
	// minCompactInterval is the minimum time between compactions while the catalog is full. It does
	// not apply to compactions that are triggered by the amount of data written.
	minCompactInterval = 2 * time.Second
	// sweepInterval is how often orphaned data, to which no record refers, is deleted from etcd.
	sweepInterval = time.Hour
	// defragTimeout is the timeout for one defragmentation.
	defragTimeout = 5 * time.Minute
)

// Run keeps the catalog and the app etcd within their quotas until ctx is done. Every server calls
// Run, but only the server whose etcd member is the Raft leader does the work.
//
// This work cannot be left to the cluster's leader, because no cluster leader can be elected while
// etcd rejects writes. A Raft leader exists whenever there is quorum.
func (r *Runner) Run(ctx context.Context, view *catalog.View) error {
	p, err := r.Session()
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	all.Go(func() { r.maintain(ctx, r.Catalog, r.catalogTarget(p, view)) })
	all.Go(func() { r.maintain(ctx, r.Apps, r.appEtcdTarget(p, view)) })
	all.Go(func() { r.enforceAppQuotas(ctx) })
	all.Wait()
	return nil
}

// etcdTarget describes an etcd cluster that is to be compacted and defragmented.
type etcdTarget struct {
	// name identifies the etcd in log messages.
	name  string
	view  *catalog.View
	quota int64
	// client returns the etcd's client, or nil if there is none yet.
	client func() *clientv3.Client
	// full reports whether the etcd is marked as full. mark sets or clears that marker.
	full func(*etcd.Server, *catalog.State) bool
	mark func(ctx context.Context, full bool, why string) error
	// sweep deletes orphaned data.
	sweep func(context.Context, *catalog.State) error
}

func (r *Runner) maintain(ctx context.Context, s *etcd.Member, of etcdTarget) {
	errLog := loop.ErrorLog{Log: r.Log, Message: of.name + ": maintenance failed; retrying"}
	var u *maintainer
	for ctx.Err() == nil {
		e := s.Leading()
		switch {
		case e == nil || of.client() == nil:
			u = nil
		case u == nil || u.etcd != e:
			u = &maintainer{etcdTarget: of, runner: r, etcd: e}
		}
		if err := s.ReserveFile(); err != nil {
			r.Log.Debug("failed to reserve disk space for etcd", "of", of.name, "err", err)
		}
		if u != nil {
			again, err := u.pass(ctx)
			if !errLog.Report(ctx, err) && again {
				continue
			}
		}
		_ = backoff.Sleep(ctx, backoff.UntilNextTick(Interval))
	}
}

// catalogTarget describes the catalog etcd to the loop that compacts and defragments it.
func (r *Runner) catalogTarget(p *etcd.Session, view *catalog.View) etcdTarget {
	return etcdTarget{
		name: "the catalog", view: view, quota: r.CatalogQuota, client: func() *clientv3.Client { return p.Client },
		full: func(_ *etcd.Server, st *catalog.State) bool { return st.Full },
		mark: func(ctx context.Context, full bool, why string) error {
			if err := p.Store.SetFull(ctx, full); err != nil {
				return err
			}
			if err := view.Sync(ctx); err != nil {
				return err
			}
			if !full {
				return appendQuotaEvent(ctx, p, argonv1.Severity_SEVERITY_INFO, "catalog-space-recovered",
					"the catalog accepts new records again")
			}
			return appendQuotaEvent(ctx, p, argonv1.Severity_SEVERITY_ERROR, "catalog-full",
				"the catalog is full and rejects new records until space is freed: "+why)
		},
		sweep: p.Store.SweepContent,
	}
}

// FullCatalogPass is for tests. It returns a function that queries the database size of every
// catalog etcd member and then takes one step, such as a compaction or a defragmentation. With that
// function, a test need not wait for Run, which queries all members only once a minute. e must be
// the etcd leader.
func (r *Runner) FullCatalogPass(p *etcd.Session, view *catalog.View, e *etcd.Server) func(context.Context) error {
	u := &maintainer{etcdTarget: r.catalogTarget(p, view), runner: r, etcd: e}
	return func(ctx context.Context) error {
		u.checks = fullCheckEvery - 1
		_, err := u.pass(ctx)
		return err
	}
}

func appendQuotaEvent(ctx context.Context, p *etcd.Session, severity argonv1.Severity, reason, message string) error {
	return p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: severity, Kind: "catalog", ServerId: p.Identity.ServerID, Reason: reason, Message: message,
	})
}

// maintainer holds the state that a server needs to compact and defragment an etcd while the
// server's member is that etcd's leader.
type maintainer struct {
	etcdTarget
	runner *Runner
	etcd   *etcd.Server

	checks int
	// The "before" field is etcd's revision at the previous check of the database size. The "now"
	// field is its revision at the current check. Revisions up to the previous check may be
	// compacted, because only lagging clients still need them.
	before, now int64
	// compacted is the revision of the last compaction. compactedAt is the time of that compaction
	// on the boottime clock. The "floor" field is the number of bytes that were in use after that
	// compaction.
	compacted   int64
	compactedAt time.Duration
	floor       int64
	// counted is set if there has been a write since the last compaction. etcd reports accurate
	// space usage only after such a write. The "recounts" field is the number of writes that were
	// forced for this purpose.
	counted  bool
	recounts int
	swept    time.Duration // swept is the time of the last sweep, or 0 if there was none.
	disarmed bool          // See load.disarmed.
}

// pass takes one step to keep etcd within its quota, such as a compaction or a defragmentation. It
// returns true if another step may follow immediately.
func (u *maintainer) pass(ctx context.Context) (again bool, err error) {
	st := u.view.State()
	if st == nil {
		return false, nil
	}
	l, err := u.measure(ctx, st)
	if err != nil {
		return false, err
	}
	if step := planMaintenance(l); step.kind != noMaintenance {
		u.runner.Log.Info("etcd maintenance", "of", u.name, "step", step.String(), "used", l.used(), "quota", l.quota)
		if err := u.execute(ctx, step); err != nil {
			return false, fmt.Errorf("%v: %w", step, err)
		}
		return step.kind != transferLeadership && step.kind != defragment && step.kind != recount, nil
	}
	return false, u.maybeSweep(ctx, st)
}

// measure collects etcd's current space usage, as input for planMaintenance.
func (u *maintainer) measure(ctx context.Context, st *catalog.State) (load, error) {
	server, now := u.etcd.Embedded.Server, u.runner.Boottime()
	l := load{quota: u.quota, full: u.full(u.etcd, st), recounts: u.recounts}
	for _, a := range server.Alarms() {
		l.alarm = l.alarm || a.GetAlarm() == etcdserverpb.AlarmType_NOSPACE
	}
	u.disarmed = u.disarmed && !l.full
	l.disarmed = u.disarmed
	u.before, u.now = u.now, server.KV().Rev()
	own := memberLoad{id: u.etcd.ID(), size: server.Backend().Size(), used: server.Backend().SizeInUse(), isLeader: true}
	if u.floor = min(u.floor, own.used); u.floor == 0 && u.compacted > 0 {
		u.floor = own.used
	}
	l.floor, l.members = u.floor, []memberLoad{own}
	l.history = u.before > u.compacted
	l.counted = u.counted || u.now > u.compacted
	l.diskFull = u.runner.DiskFull() && hasSingleVoter(st)
	l.cooledDown = u.compacted == 0 || now-u.compactedAt >= minCompactInterval
	if u.checks++; u.checks%fullCheckEvery == 0 || l.alarm {
		others, err := u.peerLoads(ctx, own.id)
		if err != nil {
			return load{}, err
		}
		l.members, l.complete = append(l.members, others...), true
	}
	return l, nil
}

// hasSingleVoter reports whether the cluster has only one voter. A voter's full disk matters only
// in that case, because a cluster with more voters continues without that voter.
func hasSingleVoter(st *catalog.State) bool { return len(st.Voters()) == 1 }

// peerLoads queries the database sizes of the other etcd members.
func (u *maintainer) peerLoads(ctx context.Context, own uint64) ([]memberLoad, error) {
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := u.client().MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list etcd members: %w", err)
	}
	var all []memberLoad
	for _, m := range list.Members {
		if m.ID == own {
			continue
		}
		if len(m.ClientURLs) == 0 {
			return nil, fmt.Errorf("etcd member %x has not started yet", m.ID)
		}
		res, err := u.client().Status(ctx, m.ClientURLs[0])
		if err != nil {
			return nil, fmt.Errorf("get status of etcd member %x: %w", m.ID, err)
		}
		all = append(all, memberLoad{id: m.ID, size: res.DbSize, used: res.DbSizeInUse, learner: m.IsLearner})
	}
	return all, nil
}

func (u *maintainer) execute(ctx context.Context, step maintenanceStep) error {
	bounded, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	switch step.kind {
	case compact:
		return u.compact(ctx)
	case markFull:
		return u.mark(bounded, true, step.reason)
	case clearFull:
		return u.mark(bounded, false, step.reason)
	case defragment:
		return u.defragment(ctx, step.member)
	case transferLeadership:
		return u.etcd.Embedded.Server.MoveLeader(bounded, u.etcd.ID(), step.member)
	case recount:
		// Force a write by granting a lease. A grant writes to the database without creating a
		// revision, and the lease expires automatically.
		if _, err := u.client().Grant(bounded, 1); err != nil {
			return err
		}
		u.recounts++
	case disarm:
		for _, a := range u.etcd.Embedded.Server.Alarms() {
			if a.GetAlarm() != etcdserverpb.AlarmType_NOSPACE {
				continue
			}
			if _, err := u.client().AlarmDisarm(bounded,
				&clientv3.AlarmMember{MemberID: a.GetMemberID(), Alarm: a.GetAlarm()}); err != nil {
				return err
			}
		}
		u.counted, u.disarmed = true, true
	}
	return nil
}

// compact discards etcd's history up to the revision that was current at the previous check of the
// database size.
func (u *maintainer) compact(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	if _, err := u.client().Compact(ctx, u.before, clientv3.WithCompactPhysical()); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	u.compacted, u.compactedAt, u.floor = u.before, u.runner.Boottime(), 0
	u.counted, u.recounts = false, 0
	return nil
}

func (u *maintainer) defragment(ctx context.Context, member uint64) error {
	ctx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	list, err := u.client().MemberList(ctx)
	if err != nil {
		return fmt.Errorf("list etcd members: %w", err)
	}
	for _, m := range list.Members {
		if m.ID != member || len(m.ClientURLs) == 0 {
			continue
		}
		start := u.runner.Boottime()
		if _, err := u.client().Defragment(ctx, m.ClientURLs[0]); err != nil {
			return err
		}
		u.runner.Log.Info("defragmented etcd member", "member", fmt.Sprintf("%x", member), "took", u.runner.Boottime()-start)
	}
	return nil
}

// maybeSweep deletes orphaned data, at most once per sweepInterval.
func (u *maintainer) maybeSweep(ctx context.Context, st *catalog.State) error {
	now := u.runner.Boottime()
	if u.swept != 0 && now-u.swept < sweepInterval {
		return nil
	}
	u.swept = now
	return u.sweep(ctx, st)
}

// CatalogLoad returns the catalog's size and quota.
func (r *Runner) CatalogLoad(ctx context.Context) (*argonv1.CatalogUsage, error) {
	p, err := r.Session()
	if err != nil {
		return nil, err
	}
	res, err := etcdserverpb.NewMaintenanceClient(p.Client.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	if err != nil {
		return nil, fmt.Errorf("get catalog size: %w", err)
	}
	return &argonv1.CatalogUsage{
		UsedBytes: uint64(res.GetDbSizeInUse()), QuotaBytes: uint64(r.CatalogQuota), FileBytes: uint64(res.GetDbSize()),
	}, nil
}
