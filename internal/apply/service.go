package apply

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/images"
	resourcekinds "github.com/argon-cluster/argon/internal/resource/kinds"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// CallFunc authorizes, runs and audits an operation as if the client had called the RPC that takes
// the given request. It passes run the context that the RPC would have.
type CallFunc func(ctx context.Context, request proto.Message, run func(context.Context) (response any, _ error)) error

// Service implements the operations of ApplyService. It is safe for concurrent use.
type Service struct {
	Env       *resource.Env
	Images    images.Service
	Apps      apps.Service
	Resources standard.Service

	call CallFunc
}

// NewService returns a Service that makes every change through the "call" function.
func NewService(env *resource.Env, watches *peerlimit.Counter, call CallFunc) Service {
	return Service{
		Env:       env,
		Images:    images.Service{Env: env},
		Apps:      apps.Service{Env: env},
		Resources: standard.Service{Env: env, Kinds: resourcekinds.All(), Watches: watches},
		call:      call,
	}
}

// mutate calls an API operation with authorization and auditing, as if a client had made it
// directly. It passes a copy of the request, because the operation may modify its argument.
func mutate[Req, Res proto.Message](ctx context.Context, c Service, op func(context.Context, Req) (Res, error), req Req) (Res, error) {
	var res Res
	err := c.call(ctx, req, func(ctx context.Context) (_ any, err error) {
		res, err = op(ctx, proto.CloneOf(req))
		return res, err
	})
	return res, err
}

// Parse parses the files and returns their documents in dependency order. The error lists the
// mistakes. At least one document is required.
//
// If the "pruning" argument is true, every file must contain a document. An empty file usually
// results from a failed template or download, and pruning would remove every resource that the file
// previously defined.
func Parse(files []*argonv1.ManifestFile, pruning bool) (list []*Document, err error) {
	var names []string
	var r reader
	for _, f := range files {
		known := len(r.problems)
		more := r.read(f.GetName(), f.GetContent())
		for _, d := range more {
			d.file = f
			r.add(d.normalizeRegistry())
		}
		if pruning && len(r.problems) == known && len(more) == 0 {
			const advice = "delete the file if you want its resources removed"
			r.add(fmt.Errorf("prune: %s has no documents: %s", f.GetName(), advice))
		}
		list, names = append(list, more...), append(names, f.GetName())
	}
	r.add(Sort(list))
	if err = r.err(); err == nil && len(list) == 0 {
		err = fmt.Errorf("no documents in %s: define at least one resource", cmp.Or(strings.Join(names, ", "), "the request"))
	}
	return list, err
}

// invalid converts a multi-line error from errors.Join to a single-line API error.
func invalid(err error) error {
	return resource.Errorf(resource.ReasonInvalid, "%s", strings.ReplaceAll(err.Error(), "\n", "; ")).Suggest(resource.RemediesOf(err)...)
}

// load parses files and reads the current state.
func (c Service) load(ctx context.Context, files []*argonv1.ManifestFile, scope removalScope) (desired []*Document, now *State, err error) {
	if err := resource.CheckSelector(scope.selector); err != nil {
		return nil, nil, err
	}
	if bySelector := len(scope.selector) > 0; len(files) > 0 || !scope.delete || !bySelector {
		if desired, err = Parse(files, bySelector); err != nil {
			return nil, nil, invalid(err)
		}
	}
	if now, err = ReadState(ctx, c); err != nil {
		return nil, nil, err
	}
	return desired, now, now.readSecrets(ctx, c, desired)
}

// PlanApply returns the steps and removals that would make the cluster match the files.
func (c Service) PlanApply(ctx context.Context, req *argonv1.PlanApplyRequest) (*argonv1.PlanApplyResponse, error) {
	scope := removalScope{selector: req.GetPruneSelector(), delete: req.GetDelete(), keepData: req.GetKeepData()}
	desired, now, err := c.load(ctx, req.GetFiles(), scope)
	if err != nil {
		return nil, err
	}
	for _, d := range desired {
		if err := now.checkRead(d.Kind); err != nil {
			return nil, err
		}
	}
	if scope.delete {
		removals, kept, err := now.planPrune(desired, scope)
		return &argonv1.PlanApplyResponse{Removals: removals, Warnings: kept}, err
	}
	stale, err := c.resolveImages(ctx, desired, req.GetPull())
	if err != nil {
		return nil, err
	}
	unnamed := now.dropBridgedAliases(desired)
	steps, err := now.Plan(desired)
	if err != nil {
		return nil, invalid(err)
	}
	removals, kept, err := now.planPrune(desired, scope)
	if err != nil {
		return nil, err
	}
	st := assumeHandovers(removeBlockers(c.Env.CachedState(ctx), steps, removals), steps)
	if err := c.dryRun(ctx, st, now, steps); err != nil {
		return nil, now.explainComposeConflict(st, desired, steps, err)
	}
	res := &argonv1.PlanApplyResponse{
		Warnings: slices.Concat(stale, unnamed, now.ignoredFields(desired), now.remainingProblems(desired, steps)),
	}
	for _, d := range desired {
		if now.names[d.Object] != "" || slices.ContainsFunc(steps, func(s Step) bool { return s.Document == d }) {
			res.Resources = append(res.Resources, d.ref())
		}
	}
	for _, s := range steps {
		res.Steps = append(res.Steps, now.describe(s))
	}
	res.Removals, res.Warnings = removals, append(res.Warnings, kept...)
	if len(scope.selector) == 0 {
		for _, orphan := range now.composeOrphans(desired) {
			res.Warnings = append(res.Warnings, fmt.Sprintf("%s is no longer part of the Compose project, and is left unchanged", orphan))
		}
	}
	return res, nil
}

func (d *Document) ref() *argonv1.ResourceRef {
	return &argonv1.ResourceRef{Kind: d.Kind, Name: d.Name}
}

// keyOf returns the key of a resource in State.
func keyOf(r *argonv1.ResourceRef) resource.Object { return object(r.GetKind(), r.GetName()) }

// describe converts a step to its API form.
func (p *State) describe(s Step) *argonv1.ApplyStep {
	out := &argonv1.ApplyStep{
		Resource: s.ref(), Location: s.Where, Summary: s.String(), Revision: s.revision,
		Deferred: s.deferred(), Image: p.imageOf(s), PreviousVolumes: s.volumesBefore, Warnings: s.warnings,
	}
	for _, c := range s.changes {
		out.Changes = append(out.Changes, &argonv1.FieldChange{Field: c.Field, Current: c.From, Desired: c.To})
	}
	return out
}

// deferred reports whether a step must run after the other steps. Such a step may refer to machines
// or app instances that the other steps create.
func (s Step) deferred() bool {
	isMachine := func(r schema.Reference) bool { return r.Kind == catalog.KindMachine }
	return slices.ContainsFunc(schema.References(s.desired), isMachine)
}

// Apply runs the approved steps, or all necessary steps if the request lists none.
func (c Service) Apply(ctx context.Context, req *argonv1.ApplyRequest, stream resource.Sender[argonv1.ApplyResponse]) error {
	desired, now, err := c.load(ctx, req.GetFiles(), removalScope{})
	if err != nil {
		return err
	}
	if err := c.useApprovedImages(ctx, desired, req.GetSteps()); err != nil {
		return err
	}
	now.dropBridgedAliases(desired)
	steps, err := now.approvedSteps(desired, req.GetSteps())
	if err != nil {
		return err
	}
	if len(req.GetSteps()) == 0 { // No plan has validated and ordered the steps.
		if err := c.dryRun(ctx, assumeHandovers(c.Env.CachedState(ctx), steps), now, steps); err != nil {
			return err
		}
	}
	if err := c.handOver(ctx, now, steps); err != nil {
		return err
	}
	for _, deferred := range []bool{false, true} {
		for _, s := range steps {
			if s.deferred() != deferred {
				continue
			}
			if err := stream.Send(&argonv1.ApplyResponse{Resource: s.ref()}); err != nil {
				return err
			}
			report := &argonv1.ApplyResponse{Resource: s.ref(), Finished: true}
			failed := c.execute(now.pin(ctx, s), s, report)
			if failed == nil {
				failed = c.forgetInterim(now.pin(ctx, s), s)
			}
			if err := cmp.Or(failed, stream.Send(report)); err != nil {
				return err
			}
		}
	}
	return nil
}

// pin keeps a step on the resource for which it was planned.
func (p *State) pin(ctx context.Context, s Step) context.Context {
	return resource.Pin(ctx, catalog.StoredAs(schema.KindOf(s.desired)), p.meta[s.Object])
}

// approvedSteps recomputes the steps that the client has approved, from their documents. It copies
// the order, the revisions and the images from the approved steps to the recomputed ones. If no steps were
// approved, it computes steps for all documents.
func (p *State) approvedSteps(desired []*Document, approved []*argonv1.ApplyStep) ([]Step, error) {
	byKey, position := map[resource.Object]*argonv1.ApplyStep{}, map[resource.Object]int{}
	for i, a := range approved {
		r := a.GetResource()
		byKey[keyOf(r)], position[keyOf(r)] = a, i
		switch exists := p.resources[keyOf(r)] != nil; {
		case exists && a.GetRevision() == 0:
			return nil, resource.AlreadyExists(r.GetKind(), r.GetName())
		case !exists && a.GetRevision() != 0:
			return nil, resource.NotFound(r.GetKind(), r.GetName())
		}
	}
	selected := slices.DeleteFunc(slices.Clone(desired), func(d *Document) bool { return len(approved) > 0 && byKey[d.Object] == nil })
	if len(selected) < len(byKey) {
		return nil, resource.Invalidf("an approved plan step refers to a resource that is not in the files being applied")
	}
	slices.SortStableFunc(selected, func(a, b *Document) int {
		return cmp.Or(a.rank()-b.rank(), position[a.Object]-position[b.Object])
	})
	steps, err := p.plan(selected, desired)
	if err != nil {
		return nil, invalid(err)
	}
	for i, s := range steps {
		a := byKey[s.Object]
		steps[i].revision = cmp.Or(a.GetRevision(), s.revision)
		needed := p.imageOf(s)
		if needed == nil {
			continue
		}
		name := cmp.Or(a.GetImage().GetName(), needed.GetName())
		if steps[i].needsPull = name == "" && s.Kind == catalog.KindApp && isReference(needed.GetSource()); steps[i].needsPull {
			continue
		}
		if name == "" {
			return nil, resource.Errorf(resource.ReasonNotFound, "%s: %s: image %q has not been imported",
				s.Where, s.Document, fetch.Redact(needed.GetSource()))
		}
		s.setImage(name)
	}
	return steps, nil
}
