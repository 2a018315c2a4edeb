package fence

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/supervisor"
)

// fakeSupervisor records what a Coordinator does to its guests. It allows only one concurrent Kill.
type fakeSupervisor struct {
	guests map[string]*supervisor.Guest
	killed []string
	exits  map[string]*proc.Exit
	// onPermit and onResume, if set, run before the request takes effect.
	onPermit func(map[string]time.Duration)
	onResume func() error
}

func (s *fakeSupervisor) Guests(context.Context) (list []supervisor.Guest, _ error) {
	for _, id := range slices.Sorted(maps.Keys(s.guests)) {
		if !slices.Contains(s.killed, id) {
			list = append(list, *s.guests[id])
		}
	}
	return list, nil
}

func (s *fakeSupervisor) Permit(_ context.Context, until map[string]time.Duration) error {
	if s.onPermit != nil {
		s.onPermit(until)
	}
	for id, g := range s.guests {
		g.Permit = until[id]
	}
	return nil
}

func (s *fakeSupervisor) Resume(_ context.Context, id string, _ time.Duration) error {
	if s.onResume != nil {
		if err := s.onResume(); err != nil {
			return err
		}
	}
	s.guests[id].Lapsed, s.guests[id].Frozen = 0, false
	return nil
}

func (s *fakeSupervisor) Kill(_ context.Context, id string) error {
	s.killed = append(s.killed, id)
	return nil
}

func (s *fakeSupervisor) Exit(id string) *proc.Exit { return s.exits[id] }

type fakeNetworks struct {
	lease   time.Duration
	permits map[string]network.Permit
}

func (n *fakeNetworks) LeaseRenewed(until time.Duration) { n.lease = until }

func (n *fakeNetworks) Permit(permits map[string]network.Permit) error {
	n.permits = permits
	return nil
}

// fixture is a Coordinator on server s of two, with a real catalog and a manual clock. Tests call
// the steps of its loops directly.
type fixture struct {
	*Coordinator
	t        *testing.T
	now      time.Duration
	guests   fakeSupervisor
	networks fakeNetworks
	known    []guest
	thawed   []string
	events   []string
}

func newFixture(t *testing.T, machines ...*catalogv1.Machine) *fixture {
	c := agenttest.NewCatalog(t)
	f := &fixture{t: t, now: time.Hour, guests: fakeSupervisor{guests: map[string]*supervisor.Guest{}}}
	f.Coordinator = New(Options{
		ServerID: "s", Store: c.Store, View: c.View, Supervisor: &f.guests, Networks: &f.networks, Identify: machine.ParseGuestID,
		Thawed: func(id string) { f.thawed = append(f.thawed, id) },
		Emit:   func(e *argonv1.Event) { f.events = append(f.events, e.GetReason()+": "+e.GetMessage()) },
		Now:    func() time.Duration { return f.now }, Log: agenttest.Logger(),
	})
	txn := c.Store.Txn()
	for _, id := range []string{"s", "other"} {
		txn.Create(&argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}})
	}
	for _, m := range machines {
		txn.Create(m)
		id := machine.GuestID(m.GetMeta().GetId(), m.GetAssignment().GetEpoch())
		f.guests.guests[id] = &supervisor.Guest{ID: id}
	}
	f.must(txn.Commit(t.Context()))
	f.renew()
	f.pass()
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) renew() { f.LeaseRenewed(f.now + 3*time.Second) }

// pass runs the Coordinator's loop until its own writes have reached the view.
func (f *fixture) pass() {
	f.t.Helper()
	for range 2 {
		f.must(f.View.Sync(f.t.Context()))
		guests, err := f.recoverGuests(f.t.Context(), f.known)
		f.must(err)
		f.known = guests
		f.must(f.updateExemptions(f.t.Context(), guests))
	}
}

// lapse lets the lease expire ten seconds ago, with a daemon that noticed the late renewal.
func (f *fixture) lapse() {
	f.now += 2 * time.Second
	f.untilLate(3 * time.Second)
	for _, g := range f.guests.guests {
		if g.Lapsed = f.now + time.Second; g.Permit == 0 {
			g.Frozen, g.FrozenFor = true, 10*time.Second
		}
	}
	f.now += 11 * time.Second
}

func TestRecovery(t *testing.T) {
	web := newMachine("web", 1)
	web.InstanceOf = &argonv1.InstanceOf{Concurrent: true}
	f := newFixture(t, newMachine("db", 1), newMachine("moved", 1), web)
	before := f.networks.lease
	f.lapse()
	_, err := f.Store.Machines.Update(t.Context(), "moved", func(m *catalogv1.Machine) error {
		m.Assignment = &catalogv1.Assignment{ServerId: "other", Epoch: 2}
		return nil
	})
	f.must(err)
	f.renew()
	if f.networks.lease != before {
		t.Error("traffic was unblocked before the guests were verified")
	}

	_, err = f.recoverGuests(t.Context(), f.known)
	f.must(err)
	if !slices.Equal(f.guests.killed, []string{"moved-1"}) || f.guests.guests["moved-1"].Lapsed == 0 {
		t.Errorf("killed %q, want moved-1 without a resume", f.guests.killed)
	}
	if !slices.Equal(f.thawed, []string{"db"}) || f.guests.guests["db-1"].Lapsed != 0 || f.guests.guests["web-1"].Lapsed != 0 {
		t.Errorf("thawed %q, want db thawed and web covered again", f.thawed)
	}
	if f.networks.lease <= f.now {
		t.Error("traffic is still blocked")
	}
	want := "server-fenced: had no lease for 10s because no quorum of voters answered; resumed after a freeze of 10s: db; killed: moved; kept running: web"
	if got := strings.Join(f.events, "\n"); got != want {
		t.Errorf("events:\n%s\nwant:\n%s", got, want)
	}
	if got, want := f.Stats(t.Context()), (Stats{Lapses: 1, Lapsed: 10 * time.Second, Resumed: 1, KeptRunning: 1, Killed: 1}); got != want {
		t.Errorf("stats = %+v, want %+v", got, want)
	}
}

func TestExitedGuestIsNotReportedAsKilled(t *testing.T) {
	f := newFixture(t, newMachine("done", 1), newMachine("fenced", 1))
	f.lapse()
	clear(f.guests.guests)
	f.guests.exits = map[string]*proc.Exit{"done-1": {Code: 0}, "fenced-1": {Code: -1}}
	f.renew()
	f.pass()
	if got := strings.Join(f.events, "\n"); !strings.HasSuffix(got, "killed: fenced") {
		t.Errorf("events: %s, want only the fenced guest as killed", got)
	}
}

// Traffic stays blocked if the lease lapses again while the guests are being resumed.
func TestLapseDuringRecovery(t *testing.T) {
	f := newFixture(t, newMachine("db", 1))
	before := f.networks.lease
	f.lapse()
	f.renew()
	f.guests.onResume = func() error {
		f.now += time.Minute
		f.renew()
		return nil
	}
	_, err := f.recoverGuests(t.Context(), f.known)
	f.must(err)
	if f.networks.lease != before || f.isSettled() {
		t.Error("a check from before the second lapse unblocked the traffic")
	}
}

// A guest has a permanent permit only while the catalog holds the flag that forbids its failover.
func TestFlagOutlastsPermit(t *testing.T) {
	for name, tt := range map[string]struct {
		set  func(f *fixture, on bool) error
		flag func(*catalog.State) bool
	}{
		"pause": {
			func(f *fixture, on bool) error {
				_, err := f.Store.ChangeCluster(f.t.Context(), func(c *argonv1.Cluster) {
					if c.HaPaused = nil; on {
						c.HaPaused = timestamppb.Now()
					}
				})
				return err
			},
			func(st *catalog.State) bool { return st.Servers.Get("s").GetUnfenced() },
		},
		"stay": {
			func(f *fixture, on bool) error {
				_, err := f.Store.Machines.Update(f.t.Context(), "db", func(m *catalogv1.Machine) error {
					if m.Spec = (&argonv1.MachineSpec{}); on {
						m.Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
					}
					return nil
				})
				return err
			},
			func(st *catalog.State) bool { return st.Machines.Get("db").GetAssignment().GetUnfenced() },
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, newMachine("db", 1))
			flagged := func() bool {
				f.must(f.View.Sync(t.Context()))
				return tt.flag(f.View.State())
			}
			f.guests.onPermit = func(until map[string]time.Duration) {
				if !flagged() {
					t.Errorf("permits changed to %v while the flag was not set", until)
				}
			}
			for _, on := range []bool{true, false, true} {
				f.must(tt.set(f, on))
				f.pass()
				exempt := f.guests.guests["db-1"].Permit == boottime.Forever
				if linked := f.networks.permits["db"].FloatingIPs == boottime.Forever; exempt != on || linked != on || flagged() != on {
					t.Fatalf("exempt = %v, floating IPs exempt = %v, flag = %v; want %v", exempt, linked, flagged(), on)
				}
			}
		})
	}
}

func TestPromises(t *testing.T) {
	withVolumes := func(id string, volumes ...string) *catalogv1.Machine {
		m := newMachine(id, 1)
		m.Spec.VolumeIds = volumes
		return m
	}
	f := newFixture(t, withVolumes("all", "a", "b"), withVolumes("some", "c", "unreachable"), withVolumes("diskless"))
	f.Promise = func(_ context.Context, id string, _ time.Duration) error {
		if id == "unreachable" {
			return errors.New("no response")
		}
		return nil
	}
	if f.untilLate(3*time.Second) <= 0 {
		t.Error("promises are requested although the lease was just renewed")
	}
	f.requestPromises(t.Context(), 3*time.Second)
	until := f.now + 2700*time.Millisecond
	if want := map[string]network.Permit{"all": {Link: until, FloatingIPs: until}}; !maps.Equal(f.networks.permits, want) || f.guests.guests["all-1"].Permit != until {
		t.Errorf("permits = %v, want %v", f.networks.permits, want)
	}
}
