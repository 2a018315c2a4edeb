package controller

import (
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestAbandonedTemporaryRecords(t *testing.T) {
	for _, c := range []struct {
		name string
		// run is the daemon run ID in the lease of the server that created the temporary record. If
		// it is empty, that server has no lease. The "absent" field then says how long the lease
		// has been missing.
		run       string
		absent    time.Duration
		abandoned bool
	}{
		{"the daemon still runs", "first", 0, false},
		{"the daemon was restarted", "second", 0, true},
		{"the server is briefly lost", "", time.Second, false},
		{"the server is written off", "", 12 * time.Hour, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture("a", "owner")
			f.Leases.Put("owner", &argonv1.Lease{ServerId: "owner", RunId: c.run})
			if c.run == "" {
				f.dead("owner")
			}
			run := &argonv1.DaemonRun{ServerId: "owner", RunId: "first"}
			source := f.volume("source", 1, "a:in")
			snap(source, "permanent", 1)
			snap(source, "cloned", 1).TemporaryFor = run
			snap(source, "unused", 1).TemporaryFor = run
			pending := snap(source, "pending")
			pending.State, pending.TemporaryFor = argonv1.SnapshotState_SNAPSHOT_STATE_CREATING, run
			f.clone("clone", source, 2, "a")
			f.volume("importing", 1, "a:in").TemporaryFor = run
			protected := f.volume("protected", 1, "a:in")
			protected.TemporaryFor, protected.Meta.DeletionProtection = run, true

			changed := map[string]*catalogv1.Volume{}
			for _, a := range f.plan(c.absent) {
				for _, r := range a.Put {
					changed[r.(*catalogv1.Volume).GetMeta().GetName()] = r.(*catalogv1.Volume)
				}
			}
			if !c.abandoned {
				if len(changed) > 0 {
					t.Errorf("changed %v", changed)
				}
				return
			}
			if s := changed["source"].GetSnapshots(); len(s) != 2 || s[0].GetRemoving() || s[1].GetName() != "cloned" || !s[1].GetRemoving() {
				t.Errorf("snapshots = %v", s)
			}
			if !changed["importing"].GetRemoving() || len(changed) != 2 {
				t.Errorf("changed %v", changed)
			}
		})
	}
}
