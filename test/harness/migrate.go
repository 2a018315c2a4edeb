package harness

import (
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Migration holds the timings of a live migration.
type Migration struct {
	// Took is the time from the request until the machine resumed on the destination.
	Took time.Duration
	// Downtime is how long the machine was paused, according to the servers' clocks. The QEMU field
	// is the downtime that QEMU reports, which covers only QEMU's part of the pause.
	Downtime, QEMU time.Duration
	// Resumed is when the machine resumed.
	Resumed time.Time
	// Passes is the number of passes over the memory.
	Passes uint32
}

// Migrate live-migrates a machine and returns the timings from its record.
func (c *Cluster) Migrate(s *devcluster.Server, machine string, to *devcluster.Server) Migration {
	c.T.Helper()
	c.Alive(s, to)
	return c.MigrateTo(s, machine, to.Name)
}

// MigrateTo is like Migrate for a server that is given by name, and is known to be alive.
func (c *Cluster) MigrateTo(s *devcluster.Server, machine, to string) Migration {
	c.T.Helper()
	c.Argon(s, "machine", "migrate", machine, "--to", to)
	m, err := c.Machine(s, machine)
	if err != nil {
		c.T.Fatal(err)
	}
	r := m.GetStatus().GetLastMigration()
	if m.GetStatus().GetServerName() != to || r.GetFailure() != "" ||
		m.GetStatus().GetState() != argonv1.MachineState_MACHINE_STATE_RUNNING {
		c.T.Fatalf("machine %s is %v on %s after migrating to %s: %v",
			machine, m.GetStatus().GetState(), m.GetStatus().GetServerName(), to, r)
	}
	resumed := r.GetResumed().AsTime()
	return Migration{
		Took: resumed.Sub(r.GetSince().AsTime()), Downtime: resumed.Sub(r.GetPaused().AsTime()),
		QEMU: r.GetDowntime().AsDuration(), Resumed: resumed, Passes: r.GetProgress().GetPasses(),
	}
}
