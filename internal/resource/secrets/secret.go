package secrets

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// Service implements the operations on secrets and their encryption keys.
type Service struct {
	Env *resource.Env
}

// MaxSecret is the maximum size of a secret's value in bytes. It is limited because every copy of
// the catalog includes all secrets.
const MaxSecret = 64 << 10

// SetSecret stores a secret's value. It returns once the value is recorded and every app that uses
// the secret refers to the new version.
func (s Service) SetSecret(ctx context.Context, req *argonv1.SetSecretRequest) (*argonv1.SetSecretResponse, error) {
	name, value := req.GetName(), req.GetValue()
	if err := resource.CheckName("secret", name); err != nil {
		return nil, err
	}
	if len(value) == 0 && !req.GetAllowEmpty() || len(value) > MaxSecret {
		return nil, resource.Invalidf("%s: invalid size of %d bytes (want 1 byte to %s)",
			resource.Object{Kind: "secret", Name: name}, len(value), humanize.IBytes(MaxSecret))
	}
	same, updated := false, map[string]uint32{}
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, known := resource.ByName(&st.Secrets, name)
		next := &argonv1.Secret{Meta: st.NewMeta(name)}
		same = false
		clear(updated)
		if r := old.GetRegistry(); r != nil {
			return resource.Errorf(resource.ReasonInUse, "%s is the login for registry %s: log in again to change it",
				resource.Object{Kind: "secret", Name: name}, r.GetHost())
		}
		if known {
			if err := cmp.Or(resource.CheckRevision("secret", old.GetMeta(), req), checkNotStoreKey(st, name)); err != nil {
				return err
			}
			was, err := s.Env.Secrets.Open(ctx, old, secret.Latest(old))
			same, next = err == nil && bytes.Equal(was, value), proto.CloneOf(old)
		}
		if !same {
			next.Values = neededValues(st, next)
			if err := s.Env.Secrets.Add(ctx, st.Cluster.GetSecretKeyId(), next, value, s.Env.Now()); err != nil {
				return noSecretKey(name, err)
			}
			txn.SealedBy(ctx, st.Cluster.GetSecretKeyId())
		}
		if err := resource.SetLabels("secret", next.GetMeta(), req.GetLabels(), req.GetRemoveLabels()); err != nil {
			return err
		}
		same = same && proto.Equal(old, next)
		if !known {
			txn.Create(next)
			return nil
		}
		for app := range st.AppsWith(name) {
			if app := withLatest(st, app, next, timestamppb.New(s.Env.Now())); app != nil {
				txn.Put(app)
				if app.GetSpec().GetJob() == nil && app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
					updated[app.GetMeta().GetName()] = app.GetRevision()
				}
				same = false
			}
		}
		if !same {
			s.Env.SetChangedBy(ctx, st, next.GetMeta())
			txn.Put(next)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	now, ok := resource.ByName(&st.Secrets, name)
	if !ok {
		return nil, resource.NotFound("secret", name)
	}
	return &argonv1.SetSecretResponse{Secret: SecretView(st, now), Unchanged: same, UpdatedApps: updated}, nil
}

// checkNotStoreKey returns an error if a secret holds the key of a Ceph store.
func checkNotStoreKey(st *catalog.State, name string) error {
	if store := cephrecord.StoreWithKey(st, name); store != nil {
		return resource.Errorf(resource.ReasonInUse, "%s is the key of store %s: change or remove the store instead",
			resource.Object{Kind: "secret", Name: name}, store.GetMeta().GetName())
	}
	return nil
}

func noSecretKey(name string, err error) error {
	if errors.Is(err, secret.ErrNoKey) {
		return resource.Errorf(resource.ReasonUnavailable,
			"encrypt %s: %w; try again, unless the servers that had the key are permanently lost",
			resource.Object{Kind: "secret", Name: name}, err).
			Suggest(resource.Remedy(resource.ActionReadHelp, "secret", ""))
	}
	return err
}

// neededValues returns the versions of a secret that instances use or that an automatic rollback of
// an app would need.
func neededValues(st *catalog.State, s *argonv1.Secret) (kept []*argonv1.SecretValue) {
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
func withLatest(st *catalog.State, app *argonv1.App, s *argonv1.Secret, now *timestamppb.Timestamp) *argonv1.App {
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

func (s Service) ListSecrets(ctx context.Context, req *argonv1.ListSecretsRequest) (*argonv1.ListSecretsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Secrets, req.GetNamePrefix()), func(*argonv1.Secret) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.ListSecretsResponse{Secrets: resource.MapViews(st, list, SecretView), NextPageToken: next}, nil
}

// SecretView returns a secret as the API presents it, without the secret's values.
func SecretView(st *catalog.State, s *argonv1.Secret) *argonv1.SecretView {
	s = proto.CloneOf(s)
	for _, v := range s.GetValues() {
		v.Ciphertext = nil
	}
	v := &argonv1.SecretView{Secret: s}
	v.Apps, v.Machines = secretUsers(st, s.GetMeta().GetName())
	return v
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

// RemoveSecret deletes a secret that is not in use.
func (s Service) RemoveSecret(ctx context.Context, req *argonv1.RemoveSecretRequest) (*argonv1.RemoveSecretResponse, error) {
	name := req.GetName()
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Secrets, name)
		if !ok {
			return resource.NotFound("secret", name)
		}
		if err := cmp.Or(resource.CheckRevision("secret", old.GetMeta(), req), checkNotStoreKey(st, name)); err != nil {
			return err
		}
		apps, machines := secretUsers(st, name)
		if len(apps) > 0 {
			return resource.Errorf(resource.ReasonInUse, "%s: used by app %s: remove the secret from the app first",
				resource.Object{Kind: "secret", Name: name}, strings.Join(apps, ", "))
		}
		if len(machines) > 0 {
			return resource.Errorf(resource.ReasonInUse,
				"%s: used by machine %s: remove the secret from the machine first",
				resource.Object{Kind: "secret", Name: name}, strings.Join(machines, ", "))
		}
		txn.Delete(old)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveSecretResponse{}, nil
}

// FetchSecretKey returns one of this server's secret encryption keys to another server.
func (s Service) FetchSecretKey(_ context.Context, req *argonv1.FetchSecretKeyRequest) (*argonv1.FetchSecretKeyResponse, error) {
	key, err := s.Env.Secrets.Local(req.GetId())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, resource.Errorf(resource.ReasonNotFound, "this server has no secret encryption key %.20q", req.GetId())
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.FetchSecretKeyResponse{Key: key}, nil
}

// FetchSecretValue returns the value of a secret that the machine in the request uses.
func (s Service) FetchSecretValue(ctx context.Context, req *argonv1.FetchSecretValueRequest) (*argonv1.FetchSecretValueResponse, error) {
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
	return &argonv1.FetchSecretValueResponse{Value: value}, nil
}

// usesSecret reports whether the request's machine uses that version of the secret.
func usesSecret(st *catalog.State, req *argonv1.FetchSecretValueRequest) bool {
	uses := st.Machines.Get(req.GetMachineId()).GetSpec().GetContainer().GetSecrets()
	return slices.ContainsFunc(uses, func(use *argonv1.SecretRef) bool {
		return use.GetName() == req.GetName() && use.GetVersion() == req.GetVersion()
	})
}
