package rpc

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// withKeys gives the test server a secret encryption key and creates everything that apps need to
// run, including an image.
func withKeys(w *fixture) {
	w.t.Helper()
	w.env.Secrets = &secret.Keys{Dir: w.t.TempDir(), Fetch: func(context.Context, string) ([]byte, error) { return nil, secret.ErrNoKey }}
	id, err := w.env.Secrets.Generate()
	w.must(err)
	_, err = w.store.ChangeCluster(w.t.Context(), func(c *argonv1.Cluster) { c.SecretKeyId = id })
	w.must(err)
	w.must(w.store.Images.Create(w.t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "I", Name: "app"}, SourceFormat: string(image.App)}))
	w.must(w.store.Networks.Create(w.t.Context(), &catalogv1.Network{Meta: &argonv1.Meta{Id: "N", Name: record.DefaultNetwork}, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.7.0.0/16"}}},
	}}))
	for _, id := range []string{"A", "B"} {
		_, err := w.store.Servers.Update(w.t.Context(), id, func(s *argonv1.Server) error {
			record.SetCapability(s, record.CapContainers, true)
			return nil
		})
		w.must(err)
	}
}

func specWithSecrets(uses ...*argonv1.SecretRef) *argonv1.AppSpec {
	return &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app", Environment: []string{"MODE=fast"}, Secrets: uses}}}
}

// A secret is stored encrypted and never appears in a response. A new value creates a new revision
// of each app that uses the secret, and the secret cannot be removed while an app uses it.
func TestSecret(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	set := func(value string) (*argonv1.Secret, error) {
		return w.setSecret("db", value)
	}
	_, err := set("first-value")
	w.must(err)
	made, err := w.create(&argonv1.App{
		Meta: &argonv1.Meta{Name: "app"},
		Spec: specWithSecrets(
			&argonv1.SecretRef{Name: "db"}, &argonv1.SecretRef{Name: "db", Variable: "PASSWORD"},
		),
	})
	w.must(err)
	uses := func(app *catalogv1.App) []*argonv1.SecretRef {
		return app.GetSpec().GetTemplate().GetContainer().GetSecrets()
	}
	if u := uses(w.storedApp(made.GetResource().GetApp())); u[0].GetPath() != "/run/secrets/db" || u[0].GetVersion() != 1 || u[1].GetPath() != "" {
		t.Errorf("secret references = %v", u)
	}
	res, err := set("first-value")
	if err != nil || res.GetMeta().GetGeneration() != 1 {
		t.Errorf("setting the same value: %v, %v", res, err)
	}
	res, err = set("second-value")
	if err != nil || res.GetMeta().GetGeneration() != 2 || !slices.Equal(res.GetStatus().GetApps(), []string{"app"}) {
		t.Errorf("setting a new value: %v, %v", res, err)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	app, _ := resource.ByName(&st.Apps, "app")
	if app.GetRevision() != 2 || !app.GetUpdating() || uses(app)[0].GetVersion() != 2 || uses(app)[1].GetVersion() != 2 || len(app.GetHistory()) != 1 {
		t.Errorf("app = %v", app)
	}
	s := catalog.Named(&st.Secrets, "db")
	for version, want := range map[uint32]string{1: "first-value", 2: "second-value"} {
		if got, err := w.env.Secrets.Open(t.Context(), s, version); err != nil || string(got) != want {
			t.Errorf("version %d = %q, %v", version, got, err)
		}
	}
	listed, err := client.List[*argonv1.Secret](w.t.Context(), w.client, "", nil)
	w.must(err)
	for _, shown := range []proto.Message{s, res, listed[0]} {
		all, err := proto.Marshal(shown)
		w.must(err)
		if bytes.Contains(all, []byte("-value")) || shown != proto.Message(s) && bytes.Contains(all, s.GetValues()[1].GetCiphertext()) {
			t.Errorf("%T leaks the secret: %q", shown, all)
		}
	}

	// After the app's update has been rolled back automatically, setting the secret to the same
	// value again retries the update.
	_, err = w.store.Apps.Update(t.Context(), app.GetMeta().GetId(), func(app *catalogv1.App) error {
		app.Spec = app.GetHistory()[0].GetSpec()
		return nil
	})
	w.must(err)
	res, err = set("second-value")
	if err != nil || res.GetMeta().GetGeneration() != 3 || res.GetStatus().GetVersion() != 2 {
		t.Errorf("setting the same value after a rollback: %v, %v", res, err)
	}
	if res, err = set("second-value"); err != nil || res.GetMeta().GetGeneration() != 3 {
		t.Errorf("setting the value that the app already uses: %v, %v", res, err)
	}

	err = client.Delete[*argonv1.Secret](w.t.Context(), w.client, "db")
	wantError(t, err, connect.CodeFailedPrecondition, "used by app app")
	_, err = client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "app", Fields: client.WholeSpec(), Spec: specWithSecrets()})
	w.must(err)
	err = client.Delete[*argonv1.Secret](w.t.Context(), w.client, "db")
	w.must(err)
	_, err = call(t, w.apps.RollBackApp, &argonv1.RollBackAppRequest{Name: "app"})
	wantError(t, err, connect.CodeNotFound, `secret "db" does not exist`)
}

// Invalid secret references are rejected.
func TestInvalidSecretRefs(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	_, err := w.setSecret("key", "x")
	w.must(err)
	for _, tt := range []struct {
		uses []*argonv1.SecretRef
		code connect.Code
		want string
	}{
		{[]*argonv1.SecretRef{{Name: "none"}}, connect.CodeNotFound, `secret "none" does not exist [LIST secret]`},
		{[]*argonv1.SecretRef{{Name: "key", Variable: "A", Path: "/a"}}, connect.CodeInvalidArgument, "mutually exclusive"},
		{[]*argonv1.SecretRef{{Name: "key", Mode: "4755"}}, connect.CodeInvalidArgument, "invalid mode"},
		{[]*argonv1.SecretRef{{Name: "key", Variable: "A", Uid: new(uint32)}}, connect.CodeInvalidArgument, "apply only to files"},
		{[]*argonv1.SecretRef{{Name: "key", Variable: "A=B"}}, connect.CodeInvalidArgument, "invalid variable name"},
		{[]*argonv1.SecretRef{{Name: "key", Variable: "MODE"}}, connect.CodeInvalidArgument, "MODE is already in use"},
		{[]*argonv1.SecretRef{{Name: "key", Path: "etc/key"}}, connect.CodeInvalidArgument, "not an absolute file path"},
		{[]*argonv1.SecretRef{{Name: "key"}, {Name: "key", Path: "/run/secrets/./key"}}, connect.CodeInvalidArgument, "/run/secrets/key is already in use"},
	} {
		_, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "app"}, Spec: specWithSecrets(tt.uses...)})
		wantError(t, err, tt.code, tt.want)
	}
	_, err = w.setSecret("key", string(make([]byte, secrets.MaxSecret+1)))
	wantError(t, err, connect.CodeInvalidArgument, "larger than 64 KiB")
	_, err = createResource[*argonv1.Secret](w, "blank", &argonv1.SecretSpec{})
	wantError(t, err, connect.CodeInvalidArgument, "value is required")
	_, err = updateSpec[*argonv1.Secret](w, "key", 0, &argonv1.SecretSpec{}, "value")
	wantError(t, err, connect.CodeInvalidArgument, "value is required")
}

// Only servers may fetch an encryption key. A crafted key ID cannot be used to read some other
// file.
func TestSecretKeyIsForServers(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	api := New(w.local, w.env.Log)
	for _, tt := range []struct {
		who  resource.Caller
		want bool
	}{
		{resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}, true},
		{resource.Caller{Kind: resource.Server, ID: "B", Serial: "2"}, false},
		{resource.Caller{Kind: resource.Admin}, false},
		{resource.Caller{Kind: resource.Client, ID: "alice"}, false},
		{resource.Caller{Kind: resource.Admin, By: &resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}}, false},
	} {
		err := api.authorize(resource.WithCaller(t.Context(), tt.who), peerv1connect.PeerServiceFetchSecretKeyProcedure)
		if (err == nil) != tt.want {
			t.Errorf("%+v: %v", tt.who, err)
		}
	}
	res, err := secrets.Service{Env: api.local.Env()}.FetchSecretKey(t.Context(), &peerv1.FetchSecretKeyRequest{Id: st.Cluster.GetSecretKeyId()})
	if err != nil || len(res.GetKey()) != 32 {
		t.Errorf("FetchSecretKey = %v, %v", res, err)
	}
	_, err = secrets.Service{Env: api.local.Env()}.FetchSecretKey(t.Context(), &peerv1.FetchSecretKeyRequest{Id: "../lock"})
	wantError(t, err, connect.CodeNotFound, "no secret encryption key")
}

// setSecret creates or updates a secret.
func (w *fixture) setSecret(name, value string) (*argonv1.Secret, error) {
	spec := &argonv1.SecretSpec{Value: []byte(value)}
	if s, err := createResource[*argonv1.Secret](w, name, spec); connect.CodeOf(err) != connect.CodeAlreadyExists {
		return s, err
	}
	return updateSpec[*argonv1.Secret](w, name, 0, spec)
}
