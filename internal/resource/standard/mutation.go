package standard

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// Mutation is a request to create, update or delete a resource.
type Mutation interface {
	proto.Message
	GetRequestId() string
	GetValidateOnly() bool
}

// CreateResource creates a resource.
func (s Service) CreateResource(
	ctx context.Context, req *argonv1.CreateResourceRequest,
) (*argonv1.CreateResourceResponse, error) {
	r, report, err := s.commit(ctx, req)
	return &argonv1.CreateResourceResponse{Resource: r, Warnings: report.Warnings}, err
}

// UpdateResource changes a resource.
func (s Service) UpdateResource(
	ctx context.Context, req *argonv1.UpdateResourceRequest,
) (*argonv1.UpdateResourceResponse, error) {
	r, report, err := s.commit(ctx, req)
	return &argonv1.UpdateResourceResponse{
		Resource: r, Warnings: report.Warnings, UpdatedApps: report.UpdatedApps, PendingRestart: report.PendingRestart,
	}, err
}

// DeleteResource deletes a resource.
func (s Service) DeleteResource(
	ctx context.Context, req *argonv1.DeleteResourceRequest,
) (*argonv1.DeleteResourceResponse, error) {
	_, report, err := s.commit(ctx, req)
	return &argonv1.DeleteResourceResponse{KeptVolumes: report.KeptVolumes, WaitsFor: report.WaitsFor}, err
}

// Preview returns the state that a mutation would make of st, which may itself be a preview, and the warnings of its plan.
// It commits nothing.
func (s Service) Preview(ctx context.Context, st *catalog.State, req Mutation) (*catalog.State, []string, error) {
	k, err := s.kindIn(req)
	if err != nil {
		return nil, nil, err
	}
	ctx = inScopeOf(ctx, k)
	var report Report
	next, err := s.Env.Preview(ctx, st.In(resource.ProjectFrom(ctx)), func(st *catalog.State, txn *catalog.Txn) error {
		_, err := Write{Env: s.Env, State: st, Txn: txn, DryRun: true, Report: &report}.add(ctx, k, req)
		return err
	})
	return next.In(st.Project()), report.Warnings, err
}

// inScopeOf selects the default project for the write of a cluster-wide kind, whose secrets belong there.
func inScopeOf(ctx context.Context, k Kind) context.Context {
	if catalog.OwnedByProjects(k.Name()) {
		return ctx
	}
	return resource.WithProject(ctx, "")
}

// Complete returns the meta and the spec that an update asks for, with their defaults and in their canonical form. It
// does not validate them.
func (s Service) Complete(ctx context.Context, st *catalog.State, req *argonv1.UpdateResourceRequest) (schema.Object, error) {
	k, err := s.kindIn(req)
	if err != nil {
		return nil, err
	}
	w, from := Write{Env: s.Env, State: st, DryRun: true}.begin(req.GetUpdateMask().GetPaths()), schema.Unwrap(req.GetResource())
	stored, err := w.find(k, from.GetMeta())
	if err != nil {
		return nil, err
	}
	old := k.derive(st, stored)
	r := proto.CloneOf(old)
	if err := w.complete(ctx, k, old, r, from); err != nil {
		return nil, err
	}
	return resource.Present(st, schema.New(k.Name()), r, schema.Spec(r)), nil
}

func (s Service) kindIn(req proto.Message) (Kind, error) {
	name, _ := schema.Subject(req)
	return s.Kinds.Named(name)
}

// commit carries out a mutation. Except for a deletion, it returns the resource and a report.
func (s Service) commit(ctx context.Context, req Mutation) (_ *argonv1.Resource, report Report, err error) {
	defer func() {
		nameField(err)
		if err != nil && report.Effect != "" {
			err = resource.Errorf(resource.ReasonInterrupted, "%s: %w", report.Effect, err)
		}
	}()
	k, err := s.kindIn(req)
	if err != nil {
		return nil, report, err
	}
	ctx = inScopeOf(ctx, k)
	var id string
	var after *catalog.State
	plan := func(st *catalog.State, txn *catalog.Txn) (err error) {
		report = Report{Effect: report.Effect}
		w := Write{Env: s.Env, State: st, Txn: txn, DryRun: req.GetValidateOnly(), Report: &report}
		id, err = w.addOnce(ctx, k, req)
		if req.GetValidateOnly() {
			after, _ = txn.Preview(st)
		}
		return err
	}
	err = s.Env.UpdateOrValidate(ctx, req.GetValidateOnly(), plan)
	for _, f := range report.afterCommit {
		if err == nil && !req.GetValidateOnly() {
			err = f(ctx)
		}
	}
	if _, isDeletion := req.(*argonv1.DeleteResourceRequest); err != nil || isDeletion {
		return nil, report, err
	}
	if !req.GetValidateOnly() {
		if after, err = s.Env.CurrentState(ctx); err != nil {
			return nil, report, err
		}
	}
	shown := k.Resource(after, resource.RightsOf(ctx, after), k.byID(after, id))
	if shown == nil {
		const gone = "the request has succeeded, but the %s was then removed"
		return nil, report, resource.Errorf(resource.ReasonNotFound, gone, schema.Noun(k.Name()))
	}
	report.Warnings = append(report.Warnings, k.warn(shown)...)
	return schema.Wrap(shown), report, nil
}

// add adds a mutation to the transaction, and returns the ID of its record.
func (w Write) add(ctx context.Context, k Kind, req Mutation) (id string, err error) {
	switch req := req.(type) {
	case *argonv1.CreateResourceRequest:
		return w.Create(ctx, k, schema.Unwrap(req.GetResource()))
	case *argonv1.UpdateResourceRequest:
		return w.update(ctx, k, schema.Unwrap(req.GetResource()), req.GetNewName(), req.GetUpdateMask().GetPaths())
	}
	w.Deletion = req.(*argonv1.DeleteResourceRequest)
	return w.Delete(ctx, k, &argonv1.Meta{Name: w.Deletion.GetName(), Revision: w.Deletion.GetRevision()})
}

// addOnce is like add, but adds nothing if a request with the same ID has been committed.
func (w Write) addOnce(ctx context.Context, k Kind, req Mutation) (id string, err error) {
	if req.GetRequestId() == "" {
		return w.add(ctx, k, req)
	}
	// The admin sockets of all servers count as one caller, so that a retry can go to another server.
	caller := cmp.Or(resource.UserOf(w.State, resource.CallerFrom(ctx)).GetMeta().GetId(), "admin")
	content, hasSecrets := digest(ctx, req)
	switch earlier, err := w.Env.Store.Receipt(ctx, caller, req.GetRequestId()); {
	case err != nil:
		return "", resource.QuorumError(ctx, err)
	case earlier != nil && earlier.Digest == content:
		resource.EffectsOf(ctx).Replayed.Store(true)
		_ = json.Unmarshal(earlier.Report, w.Report) // A receipt may lack the report.
		if hasSecrets {
			w.Warnf("a request with this ID was already carried out, so the secret values in this one were not stored")
		}
		return earlier.RecordID, nil
	case earlier != nil:
		return "", resource.Invalidf("the request ID %.80q was already used for another request", req.GetRequestId())
	}
	id, err = w.add(ctx, k, req)
	if _, isDeletion := req.(*argonv1.DeleteResourceRequest); err != nil || w.Report.partial || isDeletion && id == caller {
		return id, err // The receipts of a user are deleted with the user.
	}
	receipt := catalog.Receipt{Digest: content, RecordID: id}
	if receipt.Report, err = json.Marshal(w.Report); err != nil {
		return "", err
	}
	return id, w.Txn.AddReceipt(ctx, caller, req.GetRequestId(), receipt)
}

// digest identifies the content of a request. It leaves out secrets, which could be guessed from a hash.
func digest(ctx context.Context, req Mutation) (_ string, hasSecrets bool) {
	m := proto.Clone(req)
	if write, ok := m.(interface{ GetResource() *argonv1.Resource }); ok {
		r := schema.Unwrap(write.GetResource())
		for _, f := range schema.Fields(r, schema.IsSecret) {
			hasSecrets = hasSecrets || f.IsSet(r)
			f.Clear(r)
		}
	}
	m.ProtoReflect().Clear(m.ProtoReflect().Descriptor().Fields().ByName("validate_only"))
	prefix := fmt.Appendln(nil, resource.ProjectFrom(ctx), proto.MessageName(m))
	content, _ := proto.MarshalOptions{Deterministic: true}.MarshalAppend(prefix, m) // It has been decoded before.
	return fmt.Sprintf("%x", sha256.Sum256(content)), hasSecrets
}
