package cluster

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// The number of server failures that the cluster can survive may be unknown. The status must then
// report it as unknown, and must not show the cluster as healthy or as short of capacity.
func TestStatusShowsUnknownSurvivability(t *testing.T) {
	const capacity, quorum, unknown = argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_CAPACITY, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_QUORUM, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_UNKNOWN
	for want, s := range map[string]*argonv1.Survivability{
		"no server failure (limited by capacity: why)":                                                {Limit: capacity, Detail: "why"},
		"unknown: simulate a failure with `argon sim --lose`":                                         {Limit: unknown},
		"the loss of 2 servers (limited by quorum: why)":                                              {Servers: 2, Limit: quorum, Detail: "why"},
		"the loss of 1 server; unknown for more":                                                      {Servers: 1, Limit: unknown},
		"the loss of 1 server (limited by quorum: why); not the loss of zone x; unknown for 17 zones": {Servers: 1, Limit: quorum, Detail: "why", CriticalZones: []string{"x"}, UnknownZones: 17},
	} {
		if got := statusSurvives(&argonv1.StatusResponse{Survivability: s}).Text; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestStatusShowsDiskFailureImpact(t *testing.T) {
	type disks = []*argonv1.DiskView
	several := &argonv1.DiskView{Server: "s1", VolumesLeftWithOneReplica: []string{"a", "b"}}
	for want, list := range map[string]disks{
		"1; a failure loses nothing\n":                                           {{}},
		"2; a failure loses nothing, and may leave 2 volumes with one replica\n": {{VolumesLeftWithOneReplica: []string{"c"}}, several},
		"2; the failure of d1 on s1 would lose 1 volume\n":                       {several, {Server: "s1", Disk: &argonv1.Disk{Name: "d1"}, VolumesLostOnFailure: []string{"c"}}},
	} {
		var out strings.Builder
		sess := &session.Session{Out: &out, Err: &out, Now: time.Now}
		err := printStatus(sess, &argonv1.StatusResponse{Servers: []*argonv1.ServerView{{Server: &argonv1.Server{Roles: record.AllRoles()}, Disks: list}, {Server: &argonv1.Server{Witness: true, Roles: record.AllRoles()}, Disks: disks{{}}}}})
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("want %q in:\n%s%v", want, out.String(), err)
		}
	}
}

// The status table of a typical cluster fits an 80-column terminal.
func TestStatusFitsTheScreen(t *testing.T) {
	s := &argonv1.StatusResponse{State: argonv1.ClusterState_CLUSTER_STATE_READY, Warnings: []string{strings.Repeat("machine web can't be reached ", 6) + "at all"}, Servers: []*argonv1.ServerView{{
		Alive: true, Machines: 12, Replicas: 120,
		Allocated: &argonv1.Resources{Cpus: 112, MemoryBytes: 100 << 30},
		Server: &argonv1.Server{
			Meta: &argonv1.Meta{Name: "rack2-s12"}, Roles: record.AllRoles(), Address: "192.168.100.112", Zone: "rack2", Witness: true,
			VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER, Drain: &argonv1.Drain{},
			Capacity: &argonv1.Resources{Cpus: 128, MemoryBytes: 1027 << 29, DiskBytes: 1027 << 30},
			Used:     &argonv1.Resources{DiskBytes: 1000 << 29},
		},
	}}}
	var out strings.Builder
	sess := &session.Session{Out: &out, Err: &out, Now: time.Now}
	if err := printStatus(sess, s); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(out.String(), "warning: machine") || !strings.Contains(out.String(), "\n         ") || !strings.Contains(out.String(), "all\n") {
		t.Errorf("the warning is incomplete:\n%s", out.String())
	}
	for line := range strings.Lines(out.String()) {
		if n := utf8.RuneCountInString(line) - 1; n > output.HelpWidth {
			t.Errorf("%d columns: %s", n, line)
		}
	}
}

func TestStatusBackups(t *testing.T) {
	s := &argonv1.StatusResponse{WithoutBackup: []string{"app/a", "app/b", "app/c", "app/d"}, WithoutBackupTotal: 30}
	if got, want := statusBackups(s), "no policy covers app/a, app/b, app/c and 27 more (see `argon backup policy ls`)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
