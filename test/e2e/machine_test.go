package e2e_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestMachineLifecycle takes a machine through its normal lifecycle, sending the commands to a
// server that does not run the machine.
func TestMachineLifecycle(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	home := startCounter(t, c, "2")
	other := c.Other(home.Name)
	// The published port is open on every server's address.
	for _, s := range c.Servers() {
		w := c.Watch(port, s)
		awaitCount(c, w, 3)
		w.Stop()
	}
	w := c.Watch(port, other)
	awaitCount(c, w, 3)

	// The console shows earlier output and accepts input.
	con := c.Console(other, machine)
	con.Expect("boot, counter was 0")
	con.Send("echo $((6 * 7)) is what it says\n")
	con.Expect("42 is what it says")

	// The guest kernel sees an online resize of its disk.
	c.Argon(other, "volume", "resize", machine, "1GiB")
	con.Send("until [ $(cat /sys/block/vda/size) = $((2048 * 1024)) ]; do sleep 1; done; echo $((1000 + 24)) MiB\n")
	con.Expect("1024 MiB")
	awaitCount(c, w, 3)

	// A graceful stop followed by a start loses no data.
	c.Argon(other, "machine", "stop", machine)
	if n := countGuests(c); n != 0 {
		t.Errorf("%d guests are running after the stop, want 0", n)
	}
	if out := c.Argon(other, "events"); strings.Contains(out, "machine-stop-forced") {
		t.Errorf("guest ignored the power button:\n%s", out)
	}
	// The final console output remains available from any server.
	c.Eventually("the final console output is kept", func() bool {
		out, err := other.Exec(t.Context(), "machine", "console", machine)
		return err == nil && strings.Contains(string(out), "reboot: Power down")
	})
	v, err := c.Volume(other, machine)
	must(t, err)
	if !v.GetStatus().GetClean() {
		t.Error("volume is not marked clean")
	}
	c.Argon(other, "machine", "start", machine)
	awaitCount(c, w, 3)

	// A machine that powers itself off stays stopped.
	con = c.Console(other, machine)
	con.Expect("boot, counter was")
	con.Send("poweroff -f\n")
	c.Eventually("the machine is stopped", func() bool {
		m, err := c.Machine(other, machine)
		return err == nil && m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_STOPPED
	})
	c.Argon(other, "machine", "rm", machine)
	c.Eventually("the machine and its volume are removed", func() bool {
		return !strings.Contains(c.Argon(other, "machine", "ls")+c.Argon(other, "volume", "ls"), machine)
	})
}

// TestLostReplicaIsRebuilt checks that a replica is rebuilt on another server if the server that
// held it stays down.
func TestLostReplicaIsRebuilt(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{ReplicaGrace: durationpb.New(2 * time.Second)}})
	home := startCounter(t, c, "2")
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	lost := replicaElsewhere(t, c, home)
	third := c.Other(home.Name, lost.Name)
	must(t, lost.Kill(t.Context()))
	c.Eventually("a replica is in sync on "+third.Name, func() bool {
		v, err := c.Volume(home, machine)
		if err != nil {
			return false
		}
		for _, r := range v.GetStatus().GetReplicas() {
			if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC && c.ByID(home, r.GetServerId()) == third {
				return true
			}
		}
		return false
	})
	awaitCount(c, w, 5)
	// Restart the lost server so that quorum survives, and then kill the machine's server. The
	// machine must fail over to the new replica.
	must(t, lost.Start(t.Context()))
	c.Healthy(home, machine)
	must(t, home.Kill(t.Context()))
	after := c.Watch(port, third)
	c.Running(third, machine, home.Name)
	c.Eventually("the guest responds", func() bool { return after.Highest() > 0 })
	if r := after.Reports()[0]; r.Found < w.Highest() {
		t.Errorf("guest read count %d from disk after it had acknowledged %d", r.Found, w.Highest())
	}
}

// TestRemoteAdministrator checks that an administrator without an account on any server can
// authenticate with a certificate, and is rejected without one.
func TestRemoteAdministrator(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1})
	s := c.S(1)
	certs := filepath.Join(t.TempDir(), "alice")
	c.Argon(s, "client", "create", "alice", certs)
	remote := func(certs string) (string, error) {
		cmd := exec.Command(harness.Binary(t), "--server", s.Address, "--certs", certs, "server", "ls")
		cmd.Env = append(os.Environ(), "ARGON_DIR=")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := remote(certs); err != nil || !strings.Contains(out, s.Name) {
		t.Errorf("with a certificate: %v\n%s", err, out)
	}
	checkServerList(t, certs, s)
	other := harness.Up(t, devcluster.Options{Servers: 1})
	foreign := filepath.Join(t.TempDir(), "mallory")
	other.Argon(other.S(1), "client", "create", "mallory", foreign)
	if out, err := remote(foreign); err == nil {
		t.Errorf("request succeeded with another cluster's certificate:\n%s", out)
	}
	if out, err := remote(t.TempDir()); err == nil {
		t.Errorf("request succeeded without a certificate:\n%s", out)
	}
	c.Argon(s, "client", "rm", "alice")
	if out, err := remote(certs); err == nil || !strings.Contains(out, "revoked") {
		t.Errorf("with a revoked certificate: %v\n%s", err, out)
	}
	st, err := os.Stat(filepath.Join(s.Dir, "run", "admin.sock"))
	must(t, err)
	if st.Mode().Perm() != 0o600 {
		t.Errorf("admin socket has mode %v, want 0600", st.Mode())
	}
}

// checkServerList checks that a client certificate is issued together with a list of servers. If a
// listed server does not respond, the client must try the next server, and must then update its
// list.
func checkServerList(t *testing.T, certs string, s *devcluster.Server) {
	t.Helper()
	list := filepath.Join(certs, "servers")
	as := func() string {
		data, err := os.ReadFile(list)
		must(t, err)
		return string(data)
	}
	want := s.Address + ":7440\n"
	if got := as(); got != want {
		t.Errorf("server list issued with the certificate is %q, want %q", got, want)
	}
	// Put an unreachable address first.
	must(t, os.WriteFile(list, []byte("127.0.0.1:1\n"+want), 0o600))
	cmd := exec.Command(harness.Binary(t), "--certs", certs, "server", "ls")
	cmd.Env = append(os.Environ(), "ARGON_DIR=", "ARGON_SERVER=")
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), s.Name) {
		t.Errorf("request using the server list: %v\n%s", err, out)
	}
	if got := as(); got != want {
		t.Errorf("updated server list is %q, want %q", got, want)
	}
}
