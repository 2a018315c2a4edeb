// Package resourcetest provides catalog fixtures and assertions for the tests of operations. Only tests
// may import it.
package resourcetest

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// InSync is the state of a replica in the in-sync set.
const InSync = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC

// WantError checks that err is a one-line operation error whose reason maps to code and whose
// message contains substring. A code of 0 expects no error.
func WantError(t *testing.T, err error, code connect.Code, substring string) {
	t.Helper()
	if code == 0 {
		if err != nil {
			t.Errorf("got %v", err)
		}
		return
	}
	var opErr *resource.Error
	if !errors.As(err, &opErr) || errcode.FromReason(opErr.Detail.GetReason()) != code || !strings.Contains(Describe(opErr), substring) {
		t.Errorf("got %v, want %v with %q", Describe(err), code, substring)
		return
	}
	if strings.Contains(opErr.Error(), "\n") {
		t.Errorf("more than one line: %q", opErr.Error())
	}
}

// Describe returns the text of an error from an operation or an API client, followed by each remedy
// (suggested fix) that the error carries. A remedy has the form " [ACTION kind name argument]",
// with empty fields omitted.
func Describe(err error) string {
	remedies := resource.RemediesOf(err)
	if detail := client.DetailOf(err); detail != nil {
		remedies = detail.GetRemedies()
	}
	return DescribeHint(record.Hint(fmt.Sprint(err), remedies...))
}

// DescribeHint is like [Describe], for a hint.
func DescribeHint(h *argonv1.Hint) string {
	text := h.GetText()
	for _, r := range h.GetRemedies() {
		action := strings.TrimPrefix(r.GetAction().String(), "REMEDY_ACTION_")
		text += " [" + strings.Join(strings.Fields(action+" "+r.GetKind()+" "+r.GetName()+" "+r.GetArgument()), " ") + "]"
	}
	return text
}

// PutVolume adds a 10 GiB volume with in-sync replicas on the given disks, each written as
// SERVER/DISK.
func PutVolume(st *catalog.State, name string, disks ...string) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: 10 << 30, Epoch: 1, DesiredReplicas: uint32(len(disks))}
	for i, at := range disks {
		server, disk, _ := strings.Cut(at, "/")
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: server, Disk: disk, State: InSync})
	}
	st.Volumes.Put(name, v)
	return v
}

// SetDisks gives a server one 100 GiB disk for each value in free, which is that disk's free space
// in GiB. The disks are named main, d1 and so on.
func SetDisks(st *catalog.State, id string, free ...uint64) *argonv1.Server {
	s, usage := st.Servers.Get(id), &argonv1.Usage{}
	s.Capacity, s.Used = &argonv1.Resources{}, &argonv1.Resources{}
	for i, gib := range free {
		d := &argonv1.Disk{Path: "/volumes"}
		if i > 0 {
			d.Name = fmt.Sprint("d", i)
		}
		s.Disks = append(s.Disks, d)
		usage.Disks = append(usage.Disks, &argonv1.DiskUsage{Name: record.DiskName(d), FreeBytes: gib << 30, TotalBytes: 100 << 30})
		s.Capacity.DiskBytes += 100 << 30
		s.Used.DiskBytes += (100 - gib) << 30
	}
	st.Usage.Put(id, usage)
	return s
}

// Demote makes the given servers non-voters.
func Demote(st *catalog.State, ids ...string) {
	for _, id := range ids {
		st.Servers.Get(id).VoterRole = argonv1.VoterRole_VOTER_ROLE_CLIENT
	}
}

// NewState returns a catalog with the voters a, b and c, of which the given ones hold a lease.
func NewState(alive ...string) *catalog.State {
	st := catalog.NewState()
	for _, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{
			Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles(), VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER,
		})
	}
	for _, id := range alive {
		st.Leases.Put(id, &argonv1.Lease{})
	}
	return st
}

// DescribeHints applies [DescribeHint] to each hint.
func DescribeHints(hints []*argonv1.Hint) (lines []string) {
	for _, h := range hints {
		lines = append(lines, DescribeHint(h))
	}
	return lines
}
