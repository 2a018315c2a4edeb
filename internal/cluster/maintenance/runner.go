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
	// Session returns the session of the running server, or an error if it is not running.
	Session func() (*etcd.Session, error)
	// Catalog and Apps are this server's members of the catalog etcd and of the app etcd.
	Catalog, Apps *etcd.Member
	// CatalogQuota is the maximum size of the catalog, in bytes.
	CatalogQuota int64
	// NoRoom reports whether the file system of etcd's data is full.
	NoRoom func() bool
	// Boottime is the monotonic clock.
	Boottime func() time.Duration
	Log      *slog.Logger
}

const (
	// Interval is how often the catalog's size is looked at in the own etcd,
	// which costs nothing; lookEvery after how many such looks all members are
	// asked.
	Interval  = 500 * time.Millisecond
	lookEvery = 120
	// historyLeast is the least time between two compactions that are made
	// although little was written, because the catalog is full.
	historyLeast = 2 * time.Second
	// sweepEvery is how often contents are looked for that nobody refers to.
	sweepEvery = time.Hour
	// defragTimeout bounds one defragmentation.
	defragTimeout = 5 * time.Minute
)

// Run keeps room in the catalog until ctx ends, and in what programs keep. Every
// server runs it; the one whose etcd leads does the work. That need not be the leader of the
// cluster: where etcd takes no writes none can be elected, and where there is a majority
// of the voters, one of them leads.
func (r *Runner) Run(ctx context.Context, view *catalog.View) error {
	p, err := r.Session()
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	all.Go(func() { r.keepSmall(ctx, r.Catalog, r.catalogMaintenance(p, view)) })
	all.Go(func() { r.keepSmall(ctx, r.Apps, r.keysMaintenance(p, view)) })
	all.Go(func() { r.accountKeys(ctx) })
	all.Wait()
	return nil
}

// upkept is an etcd that is kept small.
type upkept struct {
	// what is kept in it.
	what  string
	view  *catalog.View
	quota int64
	// client is of that etcd; nil: there is none yet.
	client func() *clientv3.Client
	// full reports whether it is said to take nothing new, which mark says.
	full func(*etcd.Server, *catalog.State) bool
	mark func(ctx context.Context, full bool, why string) error
	// sweep removes what is left of something.
	sweep func(context.Context, *catalog.State) error
}

func (r *Runner) keepSmall(ctx context.Context, s *etcd.Member, of upkept) {
	trouble := loop.ErrorLog{Log: r.Log, Message: of.what + " can't be kept small; trying again"}
	var u *upkeeper
	for ctx.Err() == nil {
		e := s.Leading()
		switch {
		case e == nil || of.client() == nil:
			u = nil
		case u == nil || u.etcd != e:
			u = &upkeeper{upkept: of, runner: r, etcd: e}
		}
		if err := s.ReserveFile(); err != nil {
			r.Log.Debug("room for etcd's file is not kept", "of", of.what, "err", err)
		}
		if u != nil {
			again, err := u.pass(ctx)
			if !trouble.Report(ctx, err) && again {
				continue
			}
		}
		_ = backoff.Sleep(ctx, backoff.OnBeat(Interval))
	}
}

// catalogMaintenance is for the catalog's etcd.
func (r *Runner) catalogMaintenance(p *etcd.Session, view *catalog.View) upkept {
	return upkept{
		what: "the catalog", view: view, quota: r.CatalogQuota, client: func() *clientv3.Client { return p.Client },
		full: func(_ *etcd.Server, st *catalog.State) bool { return st.Full },
		mark: func(ctx context.Context, full bool, why string) error {
			if err := p.Store.SetFull(ctx, full); err != nil {
				return err
			}
			if err := view.Sync(ctx); err != nil {
				return err
			}
			if !full {
				return tellRoom(ctx, p, argonv1.Severity_SEVERITY_INFO, "catalog-has-room", "the catalog takes everything again")
			}
			return tellRoom(ctx, p, argonv1.Severity_SEVERITY_ERROR, "catalog-full", "the catalog takes nothing new until there is room: "+why)
		},
		sweep: p.Store.SweepContent,
	}
}

// FullCatalogPass returns a function that takes one maintenance step for the catalog after examining
// every member, which Run does only once a minute. e must be the etcd leader. Tests use it.
func (r *Runner) FullCatalogPass(p *etcd.Session, view *catalog.View, e *etcd.Server) func(context.Context) error {
	u := &upkeeper{upkept: r.catalogMaintenance(p, view), runner: r, etcd: e}
	return func(ctx context.Context) error {
		u.looks = lookEvery - 1
		_, err := u.pass(ctx)
		return err
	}
}

func tellRoom(ctx context.Context, p *etcd.Session, severity argonv1.Severity, reason, message string) error {
	return p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: severity, Kind: "catalog", ServerId: p.Identity.ServerID, Reason: reason, Message: message,
	})
}

// upkeeper is what a server remembers while its etcd leads.
type upkeeper struct {
	upkept
	runner *Runner
	etcd   *etcd.Server

	looks int
	// before is etcd's revision at the look before this one: what is older is
	// history that nobody needs but who is behind.
	before, now int64
	// compacted is up to where history was removed, compactedAt when, on the
	// boottime clock; floor is how much was used after that.
	compacted   int64
	compactedAt time.Duration
	floor       int64
	// counted and recounts: see load.
	counted  bool
	recounts int
	swept    time.Duration // when; 0: never
}

// pass takes one step. again: there may be another one.
func (u *upkeeper) pass(ctx context.Context) (again bool, err error) {
	st := u.view.State()
	if st == nil {
		return false, nil
	}
	l, err := u.look(ctx, st)
	if err != nil {
		return false, err
	}
	if step := planMaintenance(l); step.kind != noMaintenance {
		u.runner.Log.Info("etcd's upkeep", "of", u.what, "step", step.String(), "used", l.used(), "quota", l.quota)
		if err := u.carryOut(ctx, step); err != nil {
			return false, fmt.Errorf("%v: %w", step, err)
		}
		return step.kind != handOver && step.kind != defragment && step.kind != recount, nil
	}
	return false, u.sweepNow(ctx, st)
}

// look finds out how much there is.
func (u *upkeeper) look(ctx context.Context, st *catalog.State) (load, error) {
	server, now := u.etcd.Embedded.Server, u.runner.Boottime()
	l := load{quota: u.quota, full: u.full(u.etcd, st), recounts: u.recounts}
	for _, a := range server.Alarms() {
		l.alarm = l.alarm || a.GetAlarm() == etcdserverpb.AlarmType_NOSPACE
	}
	u.before, u.now = u.now, server.KV().Rev()
	own := memberLoad{id: u.etcd.ID(), size: server.Backend().Size(), used: server.Backend().SizeInUse(), leads: true}
	if u.floor = min(u.floor, own.used); u.floor == 0 && u.compacted > 0 {
		u.floor = own.used
	}
	l.floor, l.members = u.floor, []memberLoad{own}
	l.history = u.before > u.compacted
	l.counted = u.counted || u.now > u.compacted
	l.noRoom = u.runner.NoRoom() && aloneVotes(st)
	l.rested = u.compacted == 0 || now-u.compactedAt >= historyLeast
	if u.looks++; u.looks%lookEvery == 0 || l.alarm {
		others, err := u.others(ctx, own.id)
		if err != nil {
			return load{}, err
		}
		l.members, l.complete = append(l.members, others...), true
	}
	return l, nil
}

// aloneVotes reports whether there is one voter. Where there are others they go on
// without one whose disk is full.
func aloneVotes(st *catalog.State) bool { return len(st.Voters()) == 1 }

// others asks the other members of etcd.
func (u *upkeeper) others(ctx context.Context, own uint64) ([]memberLoad, error) {
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := u.client().MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list etcd's members: %w", err)
	}
	var all []memberLoad
	for _, m := range list.Members {
		if m.ID == own {
			continue
		}
		if len(m.ClientURLs) == 0 {
			return nil, fmt.Errorf("member %x of etcd has not started yet", m.ID)
		}
		res, err := u.client().Status(ctx, m.ClientURLs[0])
		if err != nil {
			return nil, fmt.Errorf("ask member %x of etcd how large it is: %w", m.ID, err)
		}
		all = append(all, memberLoad{id: m.ID, size: res.DbSize, used: res.DbSizeInUse, learner: m.IsLearner})
	}
	return all, nil
}

func (u *upkeeper) carryOut(ctx context.Context, step maintenanceStep) error {
	bounded, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	switch step.kind {
	case compact:
		return u.compact(ctx)
	case markFull:
		return u.mark(bounded, true, step.why)
	case markRoom:
		return u.mark(bounded, false, step.why)
	case defragment:
		return u.defragment(ctx, step.member)
	case handOver:
		return u.etcd.Embedded.Server.MoveLeader(bounded, u.etcd.ID(), step.member)
	case recount:
		// A lease is written to the file, makes no history, and goes by itself.
		if _, err := u.client().Grant(bounded, 1); err != nil {
			return err
		}
		u.recounts++
	case disarm:
		for _, a := range u.etcd.Embedded.Server.Alarms() {
			if a.GetAlarm() != etcdserverpb.AlarmType_NOSPACE {
				continue
			}
			if _, err := u.client().AlarmDisarm(bounded, &clientv3.AlarmMember{MemberID: a.GetMemberID(), Alarm: a.GetAlarm()}); err != nil {
				return err
			}
		}
		u.counted = true
	}
	return nil
}

// compact removes the history before the last look.
func (u *upkeeper) compact(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	if _, err := u.client().Compact(ctx, u.before, clientv3.WithCompactPhysical()); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	u.compacted, u.compactedAt, u.floor = u.before, u.runner.Boottime(), 0
	u.counted, u.recounts = false, 0
	return nil
}

func (u *upkeeper) defragment(ctx context.Context, member uint64) error {
	ctx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	list, err := u.client().MemberList(ctx)
	if err != nil {
		return fmt.Errorf("list etcd's members: %w", err)
	}
	for _, m := range list.Members {
		if m.ID != member || len(m.ClientURLs) == 0 {
			continue
		}
		begun := u.runner.Boottime()
		if _, err := u.client().Defragment(ctx, m.ClientURLs[0]); err != nil {
			return err
		}
		u.runner.Log.Info("a voter's file was defragmented", "member", fmt.Sprintf("%x", member), "took", u.runner.Boottime()-begun)
	}
	return nil
}

// sweepNow deletes now and then what is left of records.
func (u *upkeeper) sweepNow(ctx context.Context, st *catalog.State) error {
	now := u.runner.Boottime()
	if u.swept != 0 && now-u.swept < sweepEvery {
		return nil
	}
	u.swept = now
	return u.sweep(ctx, st)
}

// CatalogLoad is how large the catalog is, and may become.
func (r *Runner) CatalogLoad(ctx context.Context) (*argonv1.CatalogUsage, error) {
	p, err := r.Session()
	if err != nil {
		return nil, err
	}
	res, err := etcdserverpb.NewMaintenanceClient(p.Client.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	if err != nil {
		return nil, fmt.Errorf("ask a voter how large the catalog is: %w", err)
	}
	return &argonv1.CatalogUsage{UsedBytes: uint64(res.GetDbSizeInUse()), QuotaBytes: uint64(r.CatalogQuota), FileBytes: uint64(res.GetDbSize())}, nil
}
