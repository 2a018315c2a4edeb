package rpc

import (
	"context"
	"errors"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestRetryWarnsThatItStoresNoSecret(t *testing.T) {
	const request = `{"name": "s", "spec": {"value": %q}, "requestId": "1"}`
	w := newTenants(t)
	w.root.ok("CreateSecret", request, "YQ==")
	if res := w.root.ok("CreateSecret", request, "Yg=="); !res.has("were not stored") {
		t.Errorf("got %s, want a warning", res)
	}
}

func TestRetryRepeatsUnfinishedPart(t *testing.T) {
	w, errUnfinished := newTenants(t), errors.New("unfinished")
	w.root.create("group", "g", "{}")
	groups := standard.For(w.api.local.Env(), standard.Rules[*catalogv1.Group, *argonv1.Group]{
		Plan: func(_ context.Context, w standard.Write, _, _ *catalogv1.Group) error {
			w.MarkPartial()
			w.AfterCommit(func(context.Context) error { return errUnfinished })
			return nil
		},
	})
	group := &argonv1.Group{Meta: &argonv1.Meta{Name: "g", DeletionProtection: true}}
	for attempt := range 2 {
		_, err := groups.UpdateResource(t.Context(), &argonv1.UpdateResourceRequest{Resource: schema.Wrap(group), RequestId: "1"})
		if !errors.Is(err, errUnfinished) {
			t.Errorf("attempt %d: got %v, want %v", attempt, err, errUnfinished)
		}
	}
}

func TestRetryRepeatsWarnings(t *testing.T) {
	shop := newTenants(t).root.in("shop")
	shop.create("volume", "v", `{"sizeBytes": 67108864, "replicas": 1}`)
	const spec = `{"template": {"container": {"imageId": "app"}}, "volumes": [{"name": "v", "path": "/v", "replicas": 2}]}`
	for attempt := range 2 {
		if res := shop.ok("CreateApp", `{"name": "a", "spec": %s, "requestId": "1"}`, spec); !res.has("keeps its replica count") {
			t.Errorf("attempt %d: got %s, want a warning", attempt, res)
		}
	}
}
