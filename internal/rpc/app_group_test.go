package rpc

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func TestMessagingGroupNeedsConsent(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	spec := func(share string, allow ...string) *argonv1.AppSpec {
		return &argonv1.AppSpec{Instances: new(uint32(1)), AllowMessaging: allow, Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app", MessagingGroup: share}}}
	}
	create := func(name string, s *argonv1.AppSpec) func() error {
		return func() error {
			_, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: name}, Spec: s})
			return err
		}
	}
	set := func(name string, s *argonv1.AppSpec) func() error {
		return func() error {
			_, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: name, Fields: client.WholeSpec(), Spec: s})
			return err
		}
	}
	get := func(name string) *catalogv1.App {
		res, err := client.Get[*argonv1.App](t.Context(), w.client, name)
		w.must(err)
		return w.storedApp(res)
	}
	rollBack := func() error {
		_, err := call(t, w.apps.RollBackApp, &argonv1.RollBackAppRequest{Name: "billing"})
		return err
	}
	finishUpdate := func() error {
		_, err := w.store.Apps.Update(t.Context(), get("billing").GetMeta().GetId(), func(app *catalogv1.App) error {
			app.Updating, app.Unverified = false, false
			return nil
		})
		return err
	}
	removeShop := func() error { return w.store.Txn().Delete(get("shop")).Commit(t.Context()) }
	const noConsent, isMember = "has not allowed it", "app billing is in its messaging group"
	for _, step := range []struct {
		name    string
		do      func() error
		wantErr string
	}{
		{"join before the owner exists", create("billing", spec("shop")), "does not exist"},
		{"create the owner", create("shop", spec("", "other")), ""},
		{"join at creation without consent", create("billing", spec("shop")), noConsent},
		{"create outside the group", create("billing", spec("")), ""},
		{"join by update without consent", set("billing", spec("shop")), noConsent},
		{"consent to an invalid name", set("shop", spec("", "A b")), `"A b"`},
		{"consent", set("shop", spec("", "billing")), ""},
		{"join", set("billing", spec("shop")), ""},
		{"finish joining", finishUpdate, ""},
		{"withdraw consent from a member", set("shop", spec("")), isMember},
		{"leave", set("billing", spec("")), ""},
		{"withdraw consent while a rollback is possible", set("shop", spec("")), isMember},
		{"finish the update", finishUpdate, ""},
		{"withdraw consent", set("shop", spec("")), ""},
		{"roll back into the group", rollBack, noConsent},
		{"consent again", set("shop", spec("", "billing")), ""},
		{"roll back with consent", rollBack, ""},
		{"remove the owner", removeShop, ""},
		{"reuse the owner's name", create("shop", spec("")), isMember},
		{"reuse the owner's name with consent", create("shop", spec("", "billing")), ""},
		{"add consent", set("shop", spec("", "billing", "other")), ""},
	} {
		if err := step.do(); (err == nil) != (step.wantErr == "") || err != nil && !strings.Contains(err.Error(), step.wantErr) {
			t.Fatalf("%s: got error %v, want %q", step.name, err, step.wantErr)
		}
	}
	if revision := get("shop").GetRevision(); revision != 1 {
		t.Errorf("a change of consent replaced the instances: revision %d", revision)
	}
}
