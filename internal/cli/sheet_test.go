package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cluster"
	"github.com/argon-cluster/argon/internal/cli/events"
	machinecmd "github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/output"
	servercmd "github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
	volumecmd "github.com/argon-cluster/argon/internal/cli/volume"
)

// Even with the longest names and many addresses, every table fits a terminal and reports what it
// omits. Output to a pipe is not truncated.
func TestTablesFitTheScreen(t *testing.T) {
	name := strings.Repeat("rack12-", 8) + "server1"
	meta := &argonv1.Meta{Name: name, Id: strings.Repeat("0", 26), Created: timestamppb.New(time.Now().Add(-time.Hour))}
	var addresses []string
	for i := range 12 {
		addresses = append(addresses, fmt.Sprintf("2001:db8:1234:5678:9abc:def0:1234:%x", 0x1000+i))
	}
	sess := &session.Session{Now: time.Now}
	server := &argonv1.ServerView{Alive: true, Server: &argonv1.Server{
		Meta: meta, Roles: record.AllRoles(), Address: addresses[0], Zone: name, Capacity: &argonv1.Resources{Cpus: 128, MemoryBytes: 1027 << 29, DiskBytes: 1027 << 30},
	}}
	machine := &argonv1.Machine{
		Meta: meta, Spec: &argonv1.MachineSpec{Cpus: 112, MemoryBytes: 1027 << 29, Ports: []*argonv1.PublishedPort{{ClusterPort: 18080, GuestPort: 18080}, {ClusterPort: 18081, GuestPort: 18081}}},
		Status: &argonv1.MachineStatus{ServerName: name, Reason: strings.Repeat("no server has room ", 9), Guest: &argonv1.GuestInfo{Addresses: addresses}},
	}
	volume := &argonv1.Volume{Meta: meta, Status: &argonv1.VolumeStatus{Health: argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY, SizeBytes: 1027 << 30}}
	event := &argonv1.Event{Time: timestamppb.Now(), Kind: "machine", SubjectName: name, Reason: "server-lost", Message: strings.Repeat(name+" ", 4)}
	for what, write := range map[string]func(output.Sheet) error{
		"status": func(s output.Sheet) error {
			return output.WriteTable(s, []*argonv1.ServerView{server}, cluster.StatusColumns(servercmd.Columns(sess)))
		},
		"server ls": func(s output.Sheet) error {
			return output.WriteTable(s, []*argonv1.ServerView{server}, servercmd.Columns(sess))
		},
		"server show": func(s output.Sheet) error {
			return output.WriteFields(s, server, append(servercmd.Columns(sess), servercmd.Details...))
		},
		"machine ls": func(s output.Sheet) error {
			return output.WriteTable(s, []*argonv1.Machine{machine}, machinecmd.Columns(sess))
		},
		"machine show": func(s output.Sheet) error {
			return output.WriteFields(s, machine, append(machinecmd.Columns(sess), machinecmd.Details...))
		},
		"volume ls": func(s output.Sheet) error {
			return output.WriteTable(s, []*argonv1.Volume{volume}, volumecmd.Columns(sess))
		},
		"events": func(s output.Sheet) error { return output.WriteTable(s, []*argonv1.Event{event}, events.Columns) },
	} {
		var out, piped strings.Builder
		if err := write(output.Sheet{W: &out, Width: output.HelpWidth}); err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(out.String()) {
			if n := utf8.RuneCountInString(line) - 1; n > output.HelpWidth {
				t.Errorf("%s: %d columns: %s", what, n, line)
			}
		}
		if err := write(output.Sheet{W: &piped}); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(piped.String(), name) {
			t.Errorf("%s: piped output lacks the full name:\n%s", what, &piped)
		}
		whole := strings.Fields(piped.String())
		if last := strings.ToLower(whole[0]); !strings.Contains(strings.ToLower(out.String()), last) {
			t.Errorf("%s: first column is missing:\n%s", what, &out)
		}

	}
	var out strings.Builder
	if err := output.WriteTable(output.Sheet{W: &out, Width: 40}, []*argonv1.ServerView{server}, servercmd.Columns(sess)); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(out.String(), "columns not shown") || !strings.Contains(out.String(), "age") {
		t.Errorf("omitted columns are not reported:\n%s", &out)
	}
}
