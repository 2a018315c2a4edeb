package catalog

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// A workload's private fields may hold credentials. A server receives these fields only while the
// workload is assigned to that server, even if the server receives the rest of the record for
// another reason.
func TestPartHidesPrivateFields(t *testing.T) {
	const private = "hunter2"
	meta := func(id string) *argonv1.Meta { return &argonv1.Meta{Id: id, Name: id} }
	spec := func() *argonv1.MachineSpec {
		return &argonv1.MachineSpec{
			VolumeIds: []string{"v"}, BootUrl: private, CloudInit: &argonv1.CloudInit{PasswordHash: private, ContentId: private},
			DirectBoot: &argonv1.DirectBoot{CommandLine: private},
			Container: &argonv1.Container{
				Environment: []string{private}, Command: []string{private}, Arguments: []string{private},
				Health: &argonv1.HealthCheck{Command: []string{private}}, Secrets: []*argonv1.SecretRef{{Name: "s"}},
			},
		}
	}
	base := NewState()
	base.Secrets.Put("s", &catalogv1.Secret{Meta: meta("s"), Values: []*argonv1.SecretValue{{Ciphertext: []byte(private)}}})
	base.Checkpoints.Put("c", &catalogv1.Checkpoint{Meta: meta("c"), MachineId: "m", ServerId: "other", Machine: &catalogv1.Machine{Spec: spec()}})
	base.Apps.Put("p", &catalogv1.App{Meta: meta("p"), Spec: &argonv1.AppSpec{Template: spec()}})
	base.Images.Put("i", &catalogv1.Image{Meta: meta("i"), Source: private, Copies: []*argonv1.ImageCopy{{ServerId: "me"}}})
	base.Machines.Put("bus", &catalogv1.Machine{
		Meta: meta("bus"), Spec: &argonv1.MachineSpec{Container: &argonv1.Container{Bus: true}}, Assignment: &catalogv1.Assignment{ServerId: "me"},
	})
	p, part := &followerState{serverID: "me", roster: &roster{}}, NewState()
	for _, step := range []struct {
		name               string
		assignment         *catalogv1.Assignment
		published, replica bool
		own                bool
	}{
		{name: "published elsewhere", assignment: &catalogv1.Assignment{ServerId: "other"}, published: true},
		{name: "with a replica here", assignment: &catalogv1.Assignment{ServerId: "other"}, replica: true},
		{name: "ran here", assignment: &catalogv1.Assignment{LastServerId: "me"}},
		{name: "assigned here", assignment: &catalogv1.Assignment{ServerId: "me"}, own: true},
		{name: "moved away", assignment: &catalogv1.Assignment{ServerId: "other", Move: &catalogv1.Move{FromServerId: "me"}}},
		{name: "migrating here", assignment: &catalogv1.Assignment{ServerId: "other", Migration: &argonv1.Migration{ToServerId: "me"}}, own: true},
	} {
		st, m, v := base.Clone(), &catalogv1.Machine{Meta: meta("m"), Spec: spec(), Assignment: step.assignment}, &catalogv1.Volume{Meta: meta("v")}
		if step.published {
			m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 80}}
		}
		if step.replica {
			v.Replicas = []*argonv1.Replica{{ServerId: "me"}}
		}
		st.Machines.Put("m", m)
		st.Volumes.Put("v", v)
		news, err := p.advance(st, Changes{Refs: map[Ref]struct{}{{KindMachine, "m"}: {}, {KindVolume, "v"}: {}}}, nil)
		if part = applyUpdates(t, part, news, err); !part.Machines.Has("m") {
			t.Fatalf("%s: the server does not know the machine", step.name)
		}
		for ref, want := range map[Ref]bool{
			{KindMachine, "m"}: step.own, {KindCheckpoint, "c"}: step.own, {KindSecret, "s"}: step.own,
			{KindApp, "p"}: false, {KindImage, "i"}: false,
		} {
			value, err := proto.Marshal(kindOf(ref).record(part, ref.ID))
			if got := bytes.Contains(value, []byte(private)); err != nil || got != want {
				t.Errorf("%s: %s has private fields: %v, %v; want %v", step.name, ref.Kind, got, err, want)
			}
		}
	}
}

func TestBackupHooksArePrivate(t *testing.T) {
	spec := &argonv1.AppSpec{BackupHooks: &argonv1.BackupHooks{Before: []string{"hunter2"}}}
	for _, app := range []*catalogv1.App{{Spec: spec}, {History: []*argonv1.AppRevision{{Spec: spec}}}} {
		if value, err := proto.Marshal(NewState().Visible("me", app)); err != nil || bytes.Contains(value, []byte("hunter2")) {
			t.Errorf("a confined server receives %q, %v", value, err)
		}
	}
}

func TestImageConfigIsPrivate(t *testing.T) {
	image := &catalogv1.Image{Config: &argonv1.ImageConfig{
		Entrypoint: []string{"hunter2"}, Labels: map[string]string{"a": "hunter2"},
		Health: &argonv1.HealthCheck{Command: []string{"probe"}},
	}}
	for name, c := range map[string]struct {
		got      Record
		hasProbe bool
	}{
		"requested by ID":    {NewState().Visible("me", image), false},
		"in a catalog copy":  {redactedForCopy(image), false},
		"used by the server": {redacted(image), true},
	} {
		if text := fmt.Sprint(c.got); strings.Contains(text, "hunter2") || strings.Contains(text, "probe") != c.hasProbe {
			t.Errorf("%s: a confined server receives %s", name, text)
		}
	}
}
