package rpc

import (
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// TestChangesHaveRevisions checks that every Set and Remove request has a field for the revision at
// which the caller read the object, so that concurrent changes can be detected.
func TestChangesHaveRevisions(t *testing.T) {
	// These RPCs need no revision field, because they either have no catalog record of their own or
	// act on an immutable record.
	without := map[string]bool{
		"SetCluster": true, "RemoveSnapshot": true, "RemoveShareSnapshot": true, "SetServer": true, "RemoveBackup": true,
		"SetIdentityProvider": true, "SetConsoleCertificate": true, "RemoveCredential": true, "SetPassword": true, "SetTotp": true,
	}
	found := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("argon.v1", func(d protoreflect.FileDescriptor) bool {
		for i := range d.Services().Len() {
			for j := range d.Services().Get(i).Methods().Len() {
				m := d.Services().Get(i).Methods().Get(j)
				name := string(m.Name())
				if !strings.HasPrefix(name, "Set") && !strings.HasPrefix(name, "Remove") && name != "DeleteResource" || without[name] {
					continue
				}
				found++
				if m.Input().Fields().ByName("revision") == nil {
					t.Errorf("%s takes no revision", m.FullName())
				}
			}
		}
		return true
	})
	if found < 6 {
		t.Errorf("found only %d calls", found)
	}
}

// TestRevisions checks that a change is rejected if and only if another API client has changed the
// record since the caller read it.
func TestRevisions(t *testing.T) {
	w := newFixture(t)
	made := func() int64 {
		spec := &argonv1.MachineSpec{}
		machines.CompleteSpec(spec)
		w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Name: "web"}, Spec: spec, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_STOPPED},
		}))
		res, err := client.Get[*argonv1.Machine](t.Context(), w.client, "web")
		w.must(err)
		return res.GetMeta().GetRevision()
	}
	label := func(revision int64, value string) (int64, error) {
		res, err := client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "web", Revision: revision, Labels: map[string]string{"k": value}})
		return res.GetResource().GetMachine().GetMeta().GetRevision(), err
	}
	first := made()
	// Updates that the cluster itself makes to the record do not cause revision conflicts.
	_, err := w.env.Store.Machines.Update(t.Context(), resource.SortedRecords(&w.env.View.State().Machines)[0].GetMeta().GetId(), func(m *catalogv1.Machine) error {
		m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_STOPPED}
		return nil
	})
	w.must(err)
	second, err := label(first, "1")
	w.must(err)
	_, err = label(first, "2")
	wantError(t, err, connect.CodeAborted, "last by server a at ")
	if d := client.DetailOf(err); d.GetReason() != resource.ReasonConflict || d.GetChangedBy() != "server a" || d.GetChanged() == nil {
		t.Errorf("error detail = %v", d)
	}
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Revision: first})
	wantError(t, err, connect.CodeAborted, "last by server a at ")
	// A request succeeds if it carries the latest revision or none at all.
	_, err = label(second, "3")
	w.must(err)
	third, err := label(0, "4")
	w.must(err)

	w.must(w.env.Store.Machines.Delete(t.Context(), resource.SortedRecords(&w.env.View.State().Machines)[0]))
	made()
	_, err = label(third, "5")
	wantError(t, err, connect.CodeAborted, "recreated")
}
