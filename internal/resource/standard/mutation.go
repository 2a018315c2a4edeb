package standard

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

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
	r, warnings, err := s.commitAndShow(ctx, req)
	return &argonv1.CreateResourceResponse{Resource: r, Warnings: warnings}, err
}

// UpdateResource changes a resource.
func (s Service) UpdateResource(
	ctx context.Context, req *argonv1.UpdateResourceRequest,
) (*argonv1.UpdateResourceResponse, error) {
	r, warnings, err := s.commitAndShow(ctx, req)
	return &argonv1.UpdateResourceResponse{Resource: r, Warnings: warnings}, err
}

// DeleteResource deletes a resource.
func (s Service) DeleteResource(
	ctx context.Context, req *argonv1.DeleteResourceRequest,
) (*argonv1.DeleteResourceResponse, error) {
	_, err := s.commit(ctx, req)
	return &argonv1.DeleteResourceResponse{}, err
}

// Preview returns the state that a mutation would make of st, which may itself be a preview. It commits nothing.
func (s Service) Preview(ctx context.Context, st *catalog.State, req Mutation) (*catalog.State, error) {
	return s.Env.DryRun(ctx, st, func(st *catalog.State, txn *catalog.Txn) error {
		_, err := s.plan(ctx, Write{s.Env, st, txn}, req)
		return err
	})
}

// plan adds a mutation to a transaction, and returns the record that it writes or deletes.
func (s Service) plan(ctx context.Context, w Write, req Mutation) (schema.Object, error) {
	kind, name := schema.Subject(req)
	k, err := s.Kinds.Named(kind)
	if err != nil {
		return nil, err
	}
	switch req := req.(type) {
	case *argonv1.CreateResourceRequest:
		return w.Create(ctx, k, schema.Unwrap(req.GetResource()))
	case *argonv1.UpdateResourceRequest:
		return w.Update(ctx, k, schema.Unwrap(req.GetResource()), updatedPaths(req)...)
	}
	return w.delete(ctx, k, &argonv1.Meta{Name: name, Revision: req.(*argonv1.DeleteResourceRequest).GetRevision()})
}

func updatedPaths(req *argonv1.UpdateResourceRequest) []string {
	if req.GetUpdateMask() != nil {
		return req.GetUpdateMask().GetPaths()
	}
	populated := schema.PopulatedPaths(schema.Unwrap(req.GetResource()).ProtoReflect(), "")
	return slices.DeleteFunc(populated, func(path string) bool { return !schema.IsWritable(path) })
}

// outcome is the result of a mutation.
type outcome struct {
	// id identifies the record.
	id string
	// planned is the state that the transaction was planned to produce. Its revisions are outdated.
	planned *catalog.State
}

// commit carries out a mutation, unless an earlier attempt of the client has done so.
func (s Service) commit(ctx context.Context, req Mutation) (out outcome, err error) {
	attempt := func(st *catalog.State, txn *catalog.Txn) (err error) {
		w := Write{s.Env, st, txn}
		out.id, err = w.once(ctx, req, func() (schema.Object, error) { return s.plan(ctx, w, req) })
		out.planned, _ = txn.Preview(st)
		return err
	}
	err = s.Env.UpdateOrValidate(ctx, req.GetValidateOnly(), attempt)
	if errors.Is(err, catalog.ErrExists) { // A concurrent request took the name. It may have been a twin of this one.
		err = s.Env.UpdateOrValidate(ctx, req.GetValidateOnly(), attempt)
	}
	return out, err
}

// once calls plan and adds a receipt, unless the request has one. It returns the ID of the request's record.
func (w Write) once(ctx context.Context, req Mutation, plan func() (schema.Object, error)) (string, error) {
	// The admin sockets of all servers count as one caller, so that a retry can go to another server.
	caller := cmp.Or(resource.UserOf(w.State, resource.CallerFrom(ctx)).GetMeta().GetId(), "admin")
	if req.GetRequestId() != "" {
		switch earlier, err := w.Env.Store.Receipt(ctx, caller, req.GetRequestId()); {
		case err != nil:
			return "", resource.QuorumError(ctx, err)
		case earlier == nil:
		case earlier.Digest != digest(ctx, req):
			return "", resource.Invalidf("the request ID %.80q was already used for another request", req.GetRequestId())
		default:
			return earlier.RecordID, nil
		}
	}
	r, err := plan()
	if err != nil {
		return "", err
	}
	receipt := catalog.Receipt{Digest: digest(ctx, req), RecordID: r.GetMeta().GetId()}
	if req.GetRequestId() != "" {
		err = w.Txn.AddReceipt(ctx, caller, req.GetRequestId(), receipt)
	}
	return receipt.RecordID, err
}

// digest identifies the content of a request.
func digest(ctx context.Context, req Mutation) string {
	prefix := fmt.Appendln(nil, resource.ProjectFrom(ctx), proto.MessageName(req))
	content, _ := proto.MarshalOptions{Deterministic: true}.MarshalAppend(prefix, req) // It has been decoded before.
	return fmt.Sprintf("%x", sha256.Sum256(content))
}

// commitAndShow returns the resource that a creation or an update has written, and the warnings about it.
func (s Service) commitAndShow(ctx context.Context, req Mutation) (*argonv1.Resource, []string, error) {
	kind, name := schema.Subject(req)
	k, err := s.Kinds.Named(kind)
	if err != nil {
		return nil, nil, err
	}
	out, err := s.commit(ctx, req)
	if err != nil {
		return nil, nil, err
	}
	st := out.planned
	if !req.GetValidateOnly() {
		if st, err = s.Env.CurrentState(ctx); err != nil {
			return nil, nil, err
		}
	}
	if r := st.ByID(kind, out.id); r != nil {
		if shown := k.show(ctx, st, r); shown != nil {
			return schema.Wrap(shown), k.warn(shown), nil
		}
	}
	is := resource.Object{Kind: kind, Name: name}
	return nil, nil, resource.Errorf(resource.ReasonNotFound, "the request has succeeded, but %s was then removed", is)
}
