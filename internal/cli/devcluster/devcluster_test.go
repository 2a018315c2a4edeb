package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// processTree mimics a server's processes: a parent, an orphaned child in its own session, and a
// process that forks continuously.
const processTree = `
setsid sh -c 'sh -c "sleep 1000 & exec sleep 1000" & exit 0' &
sh -c 'while :; do sleep 0.001; done' --role=daemon &
exec sleep 1000
`

// startProcessTree starts processTree with a marker in its environment. Remaining processes are
// killed when the test ends.
func startProcessTree(t *testing.T) (mark string) {
	t.Helper()
	mark = t.TempDir()
	cmd := exec.Command("sh", "-c", processTree)
	cmd.Env = append(os.Environ(), markEnv+"="+mark)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := kill(context.Background(), mark, Parts); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait()
	})
	waitUntil(t, func() bool { return len(sleepers(t, mark)) >= 3 })
	return mark
}

// sleepers returns the PIDs of the long-lived processes.
func sleepers(t *testing.T, mark string) []int {
	t.Helper()
	var pids []int
	for _, p := range find(t, mark) {
		cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.pid))
		if strings.HasPrefix(string(cmdline), "sleep\x001000") {
			pids = append(pids, p.pid)
		}
	}
	return pids
}

func find(t *testing.T, mark string) []process {
	t.Helper()
	found, err := processesOf(mark)
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func waitUntil(t *testing.T, is func() bool) {
	t.Helper()
	for !is() {
		if err := pause(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestKillEndsEveryProcess(t *testing.T) {
	mark := startProcessTree(t)
	other := startProcessTree(t)
	if err := kill(t.Context(), mark, Parts); err != nil {
		t.Fatal(err)
	}
	if left := find(t, mark); len(left) > 0 {
		t.Errorf("surviving processes: %+v", left)
	}
	if n := len(sleepers(t, other)); n < 3 {
		t.Errorf("another server's processes were killed, too: %d left", n)
	}
}

func TestKillOfOnePartLeavesTheOthers(t *testing.T) {
	mark := startProcessTree(t)
	if err := kill(t.Context(), mark, []Part{Daemon}); err != nil {
		t.Fatal(err)
	}
	for _, p := range find(t, mark) {
		if p.part == Daemon {
			t.Errorf("daemon process survived: %+v", p)
		}
	}
	if n := len(sleepers(t, mark)); n < 3 {
		t.Errorf("other processes were killed, too: %d left", n)
	}
}

func TestFreezeAndThaw(t *testing.T) {
	mark := startProcessTree(t)
	frozen, err := freeze(t.Context(), mark, Parts)
	if err != nil {
		t.Fatal(err)
	}
	if len(frozen) < 4 {
		t.Errorf("%d processes frozen, want at least 4: %+v", len(frozen), frozen)
	}
	before := find(t, mark)
	for _, p := range before {
		if p.state != 'T' {
			t.Errorf("not stopped: %+v", p)
		}
	}
	if err := thaw(mark); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, func() bool {
		return !slices.ContainsFunc(find(t, mark), func(p process) bool { return p.state == 'T' })
	})
}

func TestClassifyHelpers(t *testing.T) {
	var got []Part
	for _, p := range classifyHelpers([]process{
		{pid: 10, parent: 1, part: Supervisor},
		{pid: 11, parent: 10, part: Daemon},
		{pid: 12, parent: 13, part: Guests}, // the daemon's grandchild
		{pid: 13, parent: 11, part: Guests},
		{pid: 14, parent: 10, part: Guests},
		{pid: 15, parent: 14, part: Guests},
		{pid: 16, parent: 1, part: Guests}, // outlived the supervisor
	}) {
		got = append(got, p.part)
	}
	if want := []Part{Supervisor, Daemon, Helpers, Helpers, Guests, Guests, Guests}; !slices.Equal(got, want) {
		t.Errorf("parts = %v, want %v", got, want)
	}
}

func TestPlan(t *testing.T) {
	short, err := os.MkdirTemp("", "argon-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(short) })
	c, err := plan(Options{Dir: filepath.Join(short, "c"), Servers: 3, Witness: true, Zones: true, Binary: "argon"})
	if err != nil {
		t.Fatal(err)
	}
	seen := make(map[string]bool)
	for i, s := range c.Servers() {
		if want := fmt.Sprintf("s%d", i+1); s.Name != want || s.Dir != filepath.Join(c.Dir(), want) {
			t.Errorf("server %d: %+v", i, s.serverState)
		}
		if s.Witness != (i == 2) || seen[s.Address] || seen[s.Zone] {
			t.Errorf("server %d: %+v", i, s.serverState)
		}
		seen[s.Address], seen[s.Zone] = true, true
	}
	if err := c.save(func() {}); err != nil {
		t.Fatal(err)
	}
	again, err := Open(c.Dir())
	if err != nil || fmt.Sprint(again.state) != fmt.Sprint(c.state) {
		t.Errorf("Open() = %+v, %v", again, err)
	}
	if _, err := plan(Options{Dir: c.Dir(), Servers: 1}); err == nil {
		t.Error("plan accepted a directory that is in use")
	}
}

func TestPlanRefuses(t *testing.T) {
	for name, o := range map[string]Options{
		"no servers":        {Servers: 0},
		"too many servers":  {Servers: MaxServers + 1},
		"only a witness":    {Servers: 1, Witness: true},
		"path too long":     {Servers: 1, Dir: "/tmp/" + strings.Repeat("x", maxDirLen)},
		"file as directory": {Servers: 1, Dir: "/dev/null/x"},
	} {
		if _, err := plan(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	if _, err := Open(t.TempDir()); err == nil {
		t.Error("Open succeeded on an empty directory")
	}
}

func TestUpReportsServerExitReason(t *testing.T) {
	dir := t.TempDir()
	binary := filepath.Join(dir, "argon")
	if err := os.WriteFile(binary, []byte("#!/bin/sh\necho 'argon: port 7440 is in use'\nexit 1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := Up(t.Context(), Options{Servers: 1, Binary: binary})
	if err == nil || !strings.Contains(err.Error(), "port 7440 is in use") {
		t.Fatalf("got %v", err)
	}
	// The log is kept until Down is called.
	_, after, _ := strings.Cut(err.Error(), "dev cluster in ")
	where, _, _ := strings.Cut(after, ":")
	c, err := Open(where)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Down(t.Context(), KeepNothing); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(where); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s was not removed: %v", where, err)
	}
}

func TestWhatIsMissing(t *testing.T) {
	server := func(alive bool, role argonv1.VoterRole) *argonv1.ServerView {
		return &argonv1.ServerView{Alive: alive, Server: &argonv1.Server{VoterRole: role, Roles: record.AllRoles()}}
	}
	voter, learner := argonv1.VoterRole_VOTER_ROLE_VOTER, argonv1.VoterRole_VOTER_ROLE_LEARNER
	for _, c := range []struct {
		want   string
		status *argonv1.StatusResponse
	}{
		{"it is starting", &argonv1.StatusResponse{State: argonv1.ClusterState_CLUSTER_STATE_STARTING}},
		{"2 of 3 servers alive", &argonv1.StatusResponse{
			State:   argonv1.ClusterState_CLUSTER_STATE_READY,
			Servers: []*argonv1.ServerView{server(true, voter), server(true, voter), server(false, voter)},
		}},
		{"2 of 3 voters so far", &argonv1.StatusResponse{
			State:   argonv1.ClusterState_CLUSTER_STATE_READY,
			Servers: []*argonv1.ServerView{server(true, voter), server(true, voter), server(true, learner)},
		}},
		{"", &argonv1.StatusResponse{
			State:   argonv1.ClusterState_CLUSTER_STATE_READY,
			Servers: []*argonv1.ServerView{server(true, voter), server(true, voter), server(true, voter)},
		}},
	} {
		if got := notReadyReason(c.status, 3); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
