package rpc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

type secretService struct{ *API }

// maxSecret bounds what a secret says, in bytes: copies of the catalog are full of what is in it.
const maxSecret = 64 << 10

// SetSecret answers once it is recorded, for all programs that use it, too.
func (s secretService) SetSecret(ctx context.Context, req *connect.Request[argonv1.SetSecretRequest]) (*connect.Response[argonv1.SetSecretResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name, value := req.Msg.GetName(), req.Msg.GetValue()
	if err := checkName("secret", name); err != nil {
		return nil, err
	}
	if len(value) == 0 || len(value) > maxSecret {
		return nil, invalid("%s: it has %d bytes: give 1 byte to %s", resource{"secret", name}, len(value), humanize.IBytes(maxSecret))
	}
	same := false
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, known := byName(&st.Secrets, name)
		next := &argonv1.Secret{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name}}
		same = false
		if known {
			if err := unchanged("secret", old.GetMeta(), req.Msg); err != nil {
				return err
			}
			was, err := p.Secrets.Open(ctx, old, secret.Latest(old))
			same, next = err == nil && bytes.Equal(was, value), proto.CloneOf(old)
		}
		if !same {
			next.Values = neededValues(st, next)
			if err := p.Secrets.Add(ctx, st.Cluster.GetSecretKeyId(), next, value, p.Now()); err != nil {
				return noSecretKey(name, err)
			}
			txn.SealedBy(ctx, st.Cluster.GetSecretKeyId())
		}
		if !known {
			txn.Create(next)
			return nil
		}
		for g := range st.AppsWith(name) {
			if g := withLatest(g, next, timestamppb.New(p.Now())); g != nil {
				txn.Put(g)
				same = false
			}
		}
		if !same {
			p.sign(ctx, st, next.GetMeta())
			txn.Put(next)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	now, ok := byName(&st.Secrets, name)
	if !ok {
		return nil, notFound("secret", name)
	}
	return answer(&argonv1.SetSecretResponse{Secret: secretView(st, now), Unchanged: same}, nil)
}

func noSecretKey(name string, err error) error {
	if errors.Is(err, secret.ErrNoKey) {
		return failure(reasonUnavailable, "%s can't be sealed: %w: try again; if the servers that had it are gone, see `argon help secret`", resource{"secret", name}, err)
	}
	return err
}

// neededValues are those of a secret that copies have, or that programs would go back to by
// themselves.
func neededValues(st *catalog.State, s *argonv1.Secret) (kept []*argonv1.SecretValue) {
	used := map[uint32]bool{secret.Latest(s): true}
	note := func(spec *argonv1.MachineSpec) {
		for _, use := range spec.GetContainer().GetSecrets() {
			if use.GetName() == s.GetMeta().GetName() {
				used[use.GetVersion()] = true
			}
		}
	}
	for g := range st.AppsWith(s.GetMeta().GetName()) {
		note(g.GetSpec().GetTemplate())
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

// keptValues bounds how many there are, and so how large the record is.
const keptValues = 8

// withLatest is a program whose copies are to have a secret's last value; nil if they have. One that
// went back to what it was has not.
func withLatest(g *argonv1.App, s *argonv1.Secret, now *timestamppb.Timestamp) *argonv1.App {
	g = proto.CloneOf(g)
	old := proto.CloneOf(g.GetSpec())
	for _, use := range g.GetSpec().GetTemplate().GetContainer().GetSecrets() {
		if use.GetName() == s.GetMeta().GetName() {
			use.Version = secret.Latest(s)
		}
	}
	if proto.Equal(old, g.GetSpec()) {
		return nil
	}
	revise(g, old, now)
	return g
}

func (s secretService) ListSecrets(ctx context.Context, req *connect.Request[argonv1.ListSecretsRequest]) (*connect.Response[argonv1.ListSecretsResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Secrets, req.Msg.GetNamePrefix()), func(*argonv1.Secret) bool { return true })
	return answer(&argonv1.ListSecretsResponse{Secrets: views(st, list, secretView), NextPageToken: next}, err)
}

// secretView is a secret without what it says.
func secretView(st *catalog.State, s *argonv1.Secret) *argonv1.SecretView {
	s = proto.CloneOf(s)
	for _, v := range s.GetValues() {
		v.Ciphertext = nil
	}
	v := &argonv1.SecretView{Secret: s}
	v.Apps, v.Machines = secretUsers(st, s.GetMeta().GetName())
	return v
}

// secretUsers are the names of the programs that use a secret, or whose copies still have it, and
// those of the machines that use it.
func secretUsers(st *catalog.State, name string) (apps, machines []string) {
	for g := range st.AppsWith(name) {
		apps = append(apps, g.GetMeta().GetName())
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

// RemoveSecret answers once it is gone.
func (s secretService) RemoveSecret(ctx context.Context, req *connect.Request[argonv1.RemoveSecretRequest]) (*connect.Response[argonv1.RemoveSecretResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name := req.Msg.GetName()
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := byName(&st.Secrets, name)
		if !ok {
			return notFound("secret", name)
		}
		if err := unchanged("secret", old.GetMeta(), req.Msg); err != nil {
			return err
		}
		apps, machines := secretUsers(st, name)
		if len(apps) > 0 {
			return failure(reasonInUse, "%s: program %s uses it: update that without it first", resource{"secret", name}, strings.Join(apps, ", "))
		}
		if len(machines) > 0 {
			return failure(reasonInUse, "%s: machine %s uses it: have that be without it first", resource{"secret", name}, strings.Join(machines, ", "))
		}
		txn.Delete(old)
		return nil
	})
	return answer(&argonv1.RemoveSecretResponse{}, err)
}

// FetchSecretKey gives another server a key that this one has.
func (s secretService) FetchSecretKey(_ context.Context, req *connect.Request[argonv1.FetchSecretKeyRequest]) (*connect.Response[argonv1.FetchSecretKeyResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	key, err := p.Secrets.Own(req.Msg.GetId())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, failure(reasonNotFound, "this server has no key of secrets %.20q", req.Msg.GetId())
	}
	return answer(&argonv1.FetchSecretKeyResponse{Key: key}, err)
}

// FetchSecretValue returns the value of a secret that the machine in the request uses.
func (s secretService) FetchSecretValue(ctx context.Context, req *connect.Request[argonv1.FetchSecretValueRequest]) (*connect.Response[argonv1.FetchSecretValueResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	// The view is enough for a fixed version, so containers restart while there is no quorum.
	st := p.View.State()
	if req.Msg.GetVersion() == 0 || !usesSecret(st, req.Msg) {
		if st, err = p.fresh(ctx); err != nil {
			return nil, err
		}
	}
	name := req.Msg.GetName()
	if !usesSecret(st, req.Msg) {
		return nil, failure(reasonNotAllowed, "machine %.40q does not use version %d of secret %.130q", req.Msg.GetMachineId(), req.Msg.GetVersion(), name)
	}
	found, ok := byName(&st.Secrets, name)
	if !ok {
		return nil, notFound("secret", name)
	}
	value, err := p.Secrets.Open(ctx, found, cmp.Or(req.Msg.GetVersion(), secret.Latest(found)))
	return answer(&argonv1.FetchSecretValueResponse{Value: value}, err)
}

// usesSecret reports whether the request's machine uses that version of the secret.
func usesSecret(st *catalog.State, req *argonv1.FetchSecretValueRequest) bool {
	uses := st.Machines.Get(req.GetMachineId()).GetSpec().GetContainer().GetSecrets()
	return slices.ContainsFunc(uses, func(use *argonv1.SecretRef) bool {
		return use.GetName() == req.GetName() && use.GetVersion() == req.GetVersion()
	})
}
