package secrets

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Service implements the operations of SecretService.
type Service struct {
	Env *resource.Env
}

// MaxSecret limits the size of a value in bytes, because every copy of the catalog includes all secrets.
const MaxSecret = 64 << 10

// Kind returns the rules of secrets.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Secret, *argonv1.Secret]{Plan: plan, Delete: checkDeletion, Show: show, Reveal: reveal}
}

// New returns a secret with a value, which may be nil.
func New(meta *argonv1.Meta, value []byte) *argonv1.Secret {
	return &argonv1.Secret{Meta: meta, Spec: &argonv1.SecretSpec{Value: append([]byte{}, value...)}}
}

// plan moves a value from the spec to a new version, and updates the apps that use the secret.
func plan(ctx context.Context, w standard.Write, old, s *catalogv1.Secret) error {
	is, value := resource.Object{Kind: catalog.KindSecret, Name: s.GetMeta().GetName()}, s.GetSpec().GetValue()
	s.Spec = nil
	switch {
	case len(value) > MaxSecret:
		return resource.Invalidf("%s: value is larger than %s", is, humanize.IBytes(MaxSecret))
	case value == nil && (old == nil || w.Masks("spec.value")):
		return resource.Invalidf("%s: value is required", is)
	case old == nil:
		return resource.Seal(ctx, w.Env.Secrets, w.State, w.Txn, s, value, w.Env.Now())
	case old.GetRegistry() != nil:
		const managed = "%s is the login for registry %s: log in again to change it"
		return resource.Errorf(resource.ReasonInUse, managed, is, old.GetRegistry().GetHost())
	}
	if err := checkNotStoreKey(w.State, is.Name); err != nil || value == nil {
		return err
	}
	if was, err := w.Env.Secrets.Open(ctx, old, secret.Latest(old)); err != nil || !bytes.Equal(was, value) {
		w.MarkChanged()
		s.Values = neededValues(w.State, s)
		if err := resource.Seal(ctx, w.Env.Secrets, w.State, w.Txn, s, value, w.Env.Now()); err != nil {
			return err
		}
	}
	return updateApps(ctx, w, s)
}

// updateApps gives the latest version of a secret to the apps that use it.
func updateApps(ctx context.Context, w standard.Write, s *catalogv1.Secret) error {
	now := timestamppb.New(w.Env.Now())
	w.Env = nil // No user has edited the apps, so the revisions that clients hold must stay valid.
	for old := range w.State.AppsWith(s.GetMeta().GetName()) {
		app := withLatest(w.State, old, s, now)
		if app == nil {
			continue
		}
		w.MarkChanged()
		if err := w.Put(ctx, apps.Kind(), old, app); err != nil {
			return err
		}
	}
	return nil
}

// checkNotStoreKey returns an error if a secret holds the key of a Ceph store.
func checkNotStoreKey(st *catalog.State, name string) error {
	if store := driver.StoreWithKey(st, name); store != nil {
		return resource.Errorf(resource.ReasonInUse, "%s is the key of store %s: change or remove the store instead",
			resource.Object{Kind: "secret", Name: name}, store.GetMeta().GetName())
	}
	return nil
}

// neededValues returns the versions of a secret that instances use or that an automatic rollback of
// an app would need.
func neededValues(st *catalog.State, s *catalogv1.Secret) (kept []*argonv1.SecretValue) {
	used := map[uint32]bool{secret.Latest(s): true}
	note := func(spec *argonv1.MachineSpec) {
		for _, use := range spec.GetContainer().GetSecrets() {
			if use.GetName() == s.GetMeta().GetName() {
				used[use.GetVersion()] = true
			}
		}
	}
	for app := range st.AppsWith(s.GetMeta().GetName()) {
		note(app.GetSpec().GetTemplate())
		if i := appplan.RollbackTarget(app); i >= 0 && app.GetUnverified() {
			note(app.GetHistory()[i].GetSpec().GetTemplate())
		}
	}
	for m := range st.MachinesWith(s.GetMeta().GetName()) {
		note(m.GetSpec())
	}
	for _, v := range s.GetValues() {
		if used[v.GetVersion()] {
			kept = append(kept, v)
		}
	}
	return kept[max(0, len(kept)-keptValues):]
}

// keptValues bounds the number of retained versions, and thus the size of the record.
const keptValues = 8

// withLatest returns a new revision of the app, updated to use the secret's latest version. It
// returns nil if the app already uses that version. An app that was rolled back may still use an
// older version.
func withLatest(st *catalog.State, app *catalogv1.App, s *catalogv1.Secret, now *timestamppb.Timestamp) *catalogv1.App {
	app = proto.CloneOf(app)
	old := proto.CloneOf(app.GetSpec())
	for _, use := range app.GetSpec().GetTemplate().GetContainer().GetSecrets() {
		if use.GetName() == s.GetMeta().GetName() {
			use.Version = secret.Latest(s)
		}
	}
	if proto.Equal(old, app.GetSpec()) {
		return nil
	}
	apps.NewRevision(st, app, old, now)
	return app
}

func show(st *catalog.State, _ authz.Rights, s *catalogv1.Secret, out *argonv1.Secret) bool {
	name := s.GetMeta().GetName()
	if store := driver.StoreWithKey(st, name); store != nil {
		out.Meta.ManagedBy = "store " + store.GetMeta().GetName()
	} else if r := s.GetRegistry(); r != nil {
		out.Meta.ManagedBy = "registry " + r.GetHost()
	}
	out.Status = &argonv1.SecretStatus{Version: secret.Latest(s)}
	if n := len(s.GetValues()); n > 0 {
		out.Status.Since = s.GetValues()[n-1].GetSince()
	}
	out.Status.Apps, out.Status.Machines = secretUsers(st, name)
	return true
}

func reveal(ctx context.Context, env *resource.Env, _ *catalog.State, s *catalogv1.Secret, out *argonv1.Secret) {
	if value, err := env.Secrets.Open(ctx, s, secret.Latest(s)); err == nil {
		out.Spec = New(nil, value).GetSpec()
	}
}

// secretUsers returns the names of the apps that use a secret or whose instances still have it, and
// the names of the machines that use it.
func secretUsers(st *catalog.State, name string) (apps, machines []string) {
	for app := range st.AppsWith(name) {
		apps = append(apps, app.GetMeta().GetName())
	}
	for m := range st.MachinesWith(name) {
		if c := m.GetInstanceOf(); c != nil {
			apps = append(apps, c.GetApp())
		} else {
			machines = append(machines, m.GetMeta().GetName())
		}
	}
	slices.Sort(apps)
	slices.Sort(machines)
	return slices.Compact(apps), machines
}

func checkDeletion(_ context.Context, w standard.Write, s *catalogv1.Secret) error {
	return checkNotStoreKey(w.State, s.GetMeta().GetName())
}

// FetchSecretKey returns one of this server's secret encryption keys to another server.
func (s Service) FetchSecretKey(_ context.Context, req *peerv1.FetchSecretKeyRequest) (*peerv1.FetchSecretKeyResponse, error) {
	key, err := s.Env.Secrets.Local(req.GetId())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, resource.Errorf(resource.ReasonNotFound, "this server has no secret encryption key %.20q", req.GetId())
	}
	if err != nil {
		return nil, err
	}
	return &peerv1.FetchSecretKeyResponse{Key: key}, nil
}

// FetchSecretValue returns the value of a secret that the machine in the request uses.
func (s Service) FetchSecretValue(ctx context.Context, req *peerv1.FetchSecretValueRequest) (*peerv1.FetchSecretValueResponse, error) {
	if req.GetExternalShare() != "" {
		return s.fetchPassword(ctx, req)
	}
	// A request for a specific version can be answered from this server's cached copy of the
	// catalog, so that containers can restart without quorum.
	st := s.Env.View.State()
	if req.GetVersion() == 0 || !usesSecret(st, req) {
		var err error
		if st, err = s.Env.CurrentState(ctx); err != nil {
			return nil, err
		}
	}
	name := req.GetName()
	if !usesSecret(st, req) {
		return nil, resource.Errorf(resource.ReasonNotAllowed, "machine %.40q does not use version %d of secret %.130q",
			req.GetMachineId(), req.GetVersion(), name)
	}
	st = st.InProjectOf(st.Machines.Get(req.GetMachineId()))
	if err := checkNotStoreKey(st, name); err != nil {
		return nil, err
	}
	found, ok := resource.ByName(&st.Secrets, name)
	if !ok {
		return nil, resource.NotFound("secret", name)
	}
	value, err := s.Env.Secrets.Open(ctx, found, cmp.Or(req.GetVersion(), secret.Latest(found)))
	if err != nil {
		return nil, err
	}
	return &peerv1.FetchSecretValueResponse{Value: value}, nil
}

// fetchPassword returns the password of an external share that the machine in the request mounts. It needs no quorum.
func (s Service) fetchPassword(ctx context.Context, req *peerv1.FetchSecretValueRequest) (*peerv1.FetchSecretValueResponse, error) {
	st := s.Env.View.State()
	for _, e := range sharerecord.ExternalOf(st, st.Machines.Get(req.GetMachineId()).GetSpec()) {
		if e.GetMeta().GetName() == req.GetExternalShare() {
			value, err := OpenInternal(ctx, s.Env.Secrets, st, sharerecord.PasswordSecret(e))
			return &peerv1.FetchSecretValueResponse{Value: value}, err
		}
	}
	return nil, resource.Errorf(resource.ReasonNotAllowed, "machine %.40q does not mount external share %.64q",
		req.GetMachineId(), req.GetExternalShare())
}

// usesSecret reports whether the request's machine uses that version of the secret.
func usesSecret(st *catalog.State, req *peerv1.FetchSecretValueRequest) bool {
	uses := st.Machines.Get(req.GetMachineId()).GetSpec().GetContainer().GetSecrets()
	return slices.ContainsFunc(uses, func(use *argonv1.SecretRef) bool {
		return use.GetName() == req.GetName() && use.GetVersion() == req.GetVersion()
	})
}
