package rpc

import (
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// addRunningMachine records a machine that runs on server a, after applying the given changes.
func (w *fixture) addRunningMachine(name string, change ...func(*catalogv1.Machine)) *catalogv1.Machine {
	w.t.Helper()
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: 4 << 30},
		Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}, Assignment: &catalogv1.Assignment{ServerId: "A", Epoch: 3},
		Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: "A", Epoch: 3, Acceleration: argonv1.Acceleration_ACCELERATION_TCG},
	}
	for _, c := range change {
		c(m)
	}
	w.must(w.store.Machines.Create(w.t.Context(), m))
	return m
}

func TestMigrate(t *testing.T) {
	w := newFixture(t)
	w.addRunningMachine("web")
	res, err := call(t, w.machines.MigrateMachine, &argonv1.MigrateMachineRequest{Name: "web", Timeout: durationpb.New(7 * time.Second)})
	w.must(err)
	mig := res.GetMachine().GetStatus().GetMigration()
	if mig.GetToServerId() != "B" || mig.GetEpoch() != 4 || mig.GetDeadline().AsTime().Sub(mig.GetSince().AsTime()).Seconds() != 7 {
		t.Errorf("migration = %v", mig)
	}
	cancelled, err := call(t, w.machines.CancelMigration, &argonv1.CancelMigrationRequest{Name: "web"})
	if err != nil || !cancelled.GetMachine().GetStatus().GetMigration().GetCancel() {
		t.Errorf("cancelled: %v, %v", cancelled, err)
	}
}

// A migration with an unsuitable machine or target is rejected with the reason, and the machine
// stays unchanged.
func TestMigrationIsRefused(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Servers.Create(t.Context(), &argonv1.Server{
		Meta: &argonv1.Meta{Id: "D", Name: "down"}, Roles: record.AllRoles(), Capacity: &argonv1.Resources{Cpus: 4, MemoryBytes: 8 << 30, DiskBytes: 1 << 40},
	}))
	for name, c := range map[string]struct {
		to     string
		change func(*catalogv1.Machine)
		server func(*argonv1.Server) // applied to server b
		code   connect.Code
		says   string
	}{
		"an unknown machine":                 {change: func(m *catalogv1.Machine) { m.Meta.Name = "other" }, code: connect.CodeNotFound, says: `"web"`},
		"an unknown server":                  {to: "z", code: connect.CodeNotFound, says: `"z"`},
		"the same server":                    {to: "a", code: connect.CodeFailedPrecondition, says: "already running there"},
		"a server that is down":              {to: "down", code: connect.CodeFailedPrecondition, says: "the server is down"},
		"a witness":                          {to: "b", server: func(s *argonv1.Server) { s.Witness = true }, code: connect.CodeFailedPrecondition, says: "is a witness"},
		"a drained server":                   {to: "b", server: func(s *argonv1.Server) { s.Drain = &argonv1.Drain{} }, code: connect.CodeFailedPrecondition, says: "the server is drained"},
		"only a drained server":              {server: func(s *argonv1.Server) { s.Drain = &argonv1.Drain{} }, code: connect.CodeResourceExhausted, says: "no migration target"},
		"a full server":                      {to: "b", server: func(s *argonv1.Server) { s.Capacity.MemoryBytes = 2 << 30 }, code: connect.CodeFailedPrecondition, says: "of memory free"},
		"no memory for the overhead":         {to: "b", server: func(s *argonv1.Server) { s.Capacity.MemoryBytes = 41 << 30 / 9 }, code: connect.CodeFailedPrecondition, says: "plus overhead"},
		"only a full server":                 {server: func(s *argonv1.Server) { s.Capacity.MemoryBytes = 2 << 30 }, code: connect.CodeResourceExhausted, says: "memory free"},
		"too few CPUs":                       {to: "b", change: func(m *catalogv1.Machine) { m.Spec.Cpus = 17 }, code: connect.CodeFailedPrecondition, says: "16 CPUs free"},
		"without KVM":                        {to: "b", change: func(m *catalogv1.Machine) { m.Status.Acceleration = argonv1.Acceleration_ACCELERATION_KVM }, code: connect.CodeFailedPrecondition, says: "runs on KVM"},
		"a machine with NVMe disks":          {change: func(m *catalogv1.Machine) { m.Spec.Model = &argonv1.Model{DiskBus: argonv1.DiskBus_DISK_BUS_NVME} }, code: connect.CodeFailedPrecondition, says: "has NVMe disks"},
		"a stopped machine":                  {change: func(m *catalogv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED }, code: connect.CodeFailedPrecondition, says: "is not running"},
		"a suspended machine":                {change: func(m *catalogv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_SUSPENDED }, code: connect.CodeFailedPrecondition, says: "is not running"},
		"a machine being removed":            {change: func(m *catalogv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED }, code: connect.CodeFailedPrecondition, says: "being removed"},
		"a starting machine":                 {change: func(m *catalogv1.Machine) { m.Status.State = argonv1.MachineState_MACHINE_STATE_STARTING }, code: connect.CodeFailedPrecondition, says: "is starting, and"},
		"a machine that was just reassigned": {change: func(m *catalogv1.Machine) { m.Assignment.Epoch = 4 }, code: connect.CodeFailedPrecondition, says: "only be migrated while it is running"},
		"a machine leaving a drained server": {change: func(m *catalogv1.Machine) { m.Assignment.Move = &catalogv1.Move{FromServerId: "A", Epoch: 3} }, code: connect.CodeFailedPrecondition, says: "already being moved off its server"},
		"a machine whose server is down":     {change: func(m *catalogv1.Machine) { m.Assignment.ServerId = "D" }, code: connect.CodeFailedPrecondition, says: "is down"},
	} {
		t.Run(name, func(t *testing.T) {
			w.updateServer("B", func(s *argonv1.Server) {
				s.Witness, s.Drain, s.Capacity.MemoryBytes = false, nil, 8<<30
				if c.server != nil {
					c.server(s)
				}
			})
			m := w.addRunningMachine("web", func(m *catalogv1.Machine) {
				if c.change != nil {
					c.change(m)
				}
			})
			_, err := call(t, w.machines.MigrateMachine, &argonv1.MigrateMachineRequest{Name: "web", ToServer: c.to})
			wantError(t, err, c.code, c.says)
			now, err := w.store.Machines.Get(t.Context(), m.GetMeta().GetId())
			w.must(err)
			if now.GetAssignment().GetMigration() != nil || now.GetAssignment().GetLastEpoch() != 0 {
				t.Errorf("rejected migration changed the machine: %v", now)
			}
			w.must(w.store.Machines.Delete(t.Context(), now))
		})
	}
}

func (w *fixture) updateServer(serverID string, change func(*argonv1.Server)) {
	w.t.Helper()
	_, err := w.store.Servers.Update(w.t.Context(), serverID, func(s *argonv1.Server) error {
		change(s)
		return nil
	})
	w.must(err)
}

// A machine cannot be migrated while a checkpoint of it is being taken.
func TestMigrationWaitsForCheckpoint(t *testing.T) {
	w := newFixture(t)
	m := w.addRunningMachine("web")
	w.must(w.store.Checkpoints.Create(t.Context(), &catalogv1.Checkpoint{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "c"}, MachineId: m.GetMeta().GetId(), State: argonv1.CheckpointState_CHECKPOINT_STATE_TAKING,
	}))
	_, err := call(t, w.machines.MigrateMachine, &argonv1.MigrateMachineRequest{Name: "web"})
	wantError(t, err, connect.CodeFailedPrecondition, "a checkpoint is in progress")
}

// Of several concurrent migration requests, one succeeds and the others get an error.
func TestConcurrentMigrationsOfOneMachine(t *testing.T) {
	w := newFixture(t)
	w.addServer("c")
	w.addRunningMachine("web")
	failed := w.migrateAll([]*argonv1.MigrateMachineRequest{
		{Name: "web", ToServer: "b"}, {Name: "web", ToServer: "c"}, {Name: "web"}, {Name: "web", ToServer: "b"},
	})
	if len(failed) != 3 {
		t.Fatalf("%d of 4 requests failed, want 3", len(failed))
	}
	for _, err := range failed {
		wantError(t, err, connect.CodeFailedPrecondition, "being migrated to server")
	}
	// Canceling a migration in progress is idempotent.
	for range 2 {
		_, err := call(t, w.machines.CancelMigration, &argonv1.CancelMigrationRequest{Name: "web"})
		wantError(t, err, 0, "")
	}
	w.addRunningMachine("still")
	_, err := call(t, w.machines.CancelMigration, &argonv1.CancelMigrationRequest{Name: "still"})
	wantError(t, err, connect.CodeFailedPrecondition, "is not being migrated")
}

// Of two machines that are migrated concurrently to a server with capacity for only one, exactly
// one is accepted.
func TestConcurrentMigrationsToOneServer(t *testing.T) {
	w := newFixture(t)
	w.addRunningMachine("web")
	w.addRunningMachine("mail")
	failed := w.migrateAll([]*argonv1.MigrateMachineRequest{{Name: "web", ToServer: "b"}, {Name: "mail", ToServer: "b"}})
	if len(failed) != 1 {
		t.Fatalf("%d of 2 requests failed, want 1", len(failed))
	}
	wantError(t, failed[0], connect.CodeFailedPrecondition, "of memory free")
}

// migrateAll sends the requests concurrently and returns the errors of those that failed.
func (w *fixture) migrateAll(requests []*argonv1.MigrateMachineRequest) (failed []error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, o := range requests {
		wg.Go(func() {
			if _, err := call(w.t, w.machines.MigrateMachine, o); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed = append(failed, err)
			}
		})
	}
	wg.Wait()
	return failed
}

func TestListMigrationTargets(t *testing.T) {
	w := newFixture(t)
	w.addRunningMachine("web")
	res, err := call(t, w.machines.ListMigrationTargets, &argonv1.ListMigrationTargetsRequest{Name: "web"})
	w.must(err)
	if a, b := res.GetTargets()[0], res.GetTargets()[1]; a.GetObstacle() == "" || a.GetPreferred() || b.GetObstacle() != "" || !b.GetPreferred() {
		t.Errorf("targets = %v", res)
	}
}
