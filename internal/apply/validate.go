package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// checkDocument finds the mistakes in a document that would otherwise fail a step after earlier
// steps have changed the cluster.
func (p *State) checkDocument(d *Document) error {
	exists := p.names[d.Object] != ""
	if d.directives.External && !exists {
		return errors.New("declared as external, but does not exist")
	}
	for _, f := range d.setFields(schema.IsCreateOnly) {
		if schema.IsSecret(f) { // It would stay in the file without any effect.
			return fmt.Errorf("a document cannot contain a %s: set it after applying", f.JSONName())
		}
	}
	for _, f := range d.setFields(schema.IsInputOnly) {
		return fmt.Errorf("a document cannot contain %s, which applies to a single request", f.Path)
	}
	if err := cmp.Or(p.checkComposeOwner(d), p.checkComposeStorage(d)); err != nil {
		return err
	}
	return p.settleBind(d)
}

// dryRun validates the steps against the state that the earlier steps would leave. After a step whose effect it cannot
// predict, it validates only the kinds that depend on no workload and no storage. It moves a step whose
// resources are in use behind the other steps of its kind, which may release them.
func (c Service) dryRun(ctx context.Context, st *catalog.State, now *State, steps []Step) error {
	exact := true
	for i := 0; i < len(steps); i++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		s := steps[i]
		if !exact && s.conflict == nil && !kindNamed(s.Kind).clusterWide() && s.Kind != catalog.KindSecret {
			continue
		}
		if !resource.RightsOf(ctx, st).Permits(schema.Kind(schema.KindOf(s.desired)).GetWrite(), st.Project()) {
			return nil // The step will be denied, and its other errors would reveal what exists.
		}
		s.desired = proto.CloneOf(s.desired)
		switch needed := now.imageOf(s); {
		case needed.GetName() != "":
			s.setImage(needed.GetName())
		case needed != nil && s.appSpec() != nil:
			st = c.assumeImage(st, s.appSpec().GetTemplate().GetContainer())
		case needed != nil, i > 0 && s.deferred() && s.conflict == nil: // The controller has yet to create the instances of new apps.
			exact = false
			continue
		}
		switch next, warnings, err := c.Resources.Preview(ctx, st, s.mutation()); {
		case err == nil:
			steps[i].warnings = warnings
			st, exact = next, exact && s.Kind != catalog.KindStore // A store takes time to become usable.
		case s.conflict == nil && resource.DetailOf(err).GetReason() == resource.ReasonInUse:
			steps[i].conflict = err
			postpone(steps[i:])
			i--
		case s.conflict == nil && firstConflict(steps[i:]) != nil: // Either error may have caused the other.
			return resource.PrefixError(firstConflict(steps[i:]).Error()+"; also", err)
		default:
			return err
		}
	}
	return nil
}

// postpone moves the first step behind the following steps of its kind. It stays ahead of the steps that were
// postponed earlier, which may be waiting for it.
func postpone(steps []Step) {
	for i := 1; i < len(steps) && steps[i].rank() == steps[i-1].rank() && steps[i].conflict == nil; i++ {
		steps[i-1], steps[i] = steps[i], steps[i-1]
	}
}

func firstConflict(steps []Step) (err error) {
	for _, s := range steps {
		err = cmp.Or(err, s.conflict)
	}
	return err
}

// ignoredFields warns of the creation-only fields in the documents of existing resources. It must follow State.plan,
// which resolves the documents' references.
func (p *State) ignoredFields(documents []*Document) (warnings []string) {
	for _, d := range documents {
		have, exists := p.resources[d.Object]
		if !exists {
			warnings = append(warnings, d.defaultedLists()...)
			continue
		}
		var different, unknown []string
		for _, f := range d.setFields(func(protoreflect.FieldDescriptor) bool { return true }) {
			switch {
			case !schema.IsCreateOnly(f) && !slices.Contains(kindNamed(d.Kind).GetCreateOnly(), f.Path):
			case !f.IsSet(have):
				unknown = append(unknown, f.JSONName())
			case !includes(have, d.Request, f.Path):
				different = append(different, f.JSONName())
			}
		}
		if len(d.setFields(schema.NamesSecret)) > 0 { // readSecrets leaves only the names of missing secrets.
			warnings = append(warnings, fmt.Sprintf("%s names a secret that does not exist, so the stored value is kept", d))
		}
		for _, f := range schema.Fields(have, schema.IsComputed) {
			if f.IsSet(have) && slices.Contains(d.leftToCluster, f.Path) {
				warnings = append(warnings, fmt.Sprintf("%s keeps its %s, because the value in the file is empty", d, f.JSONName()))
			}
		}
		if len(different) > 0 {
			const format = "%s exists, so changes to these creation-only fields are not applied: %s"
			warnings = append(warnings, fmt.Sprintf(format, d, strings.Join(different, ", ")))
		}
		if len(unknown) > 0 {
			const format = "%s exists, so these creation-only fields are neither compared nor applied: %s"
			warnings = append(warnings, fmt.Sprintf(format, d, strings.Join(unknown, ", ")))
		}
	}
	return warnings
}

// defaultedLists warns of the empty lists that the cluster fills in when it creates the resource.
func (d *Document) defaultedLists() (warnings []string) {
	for _, f := range schema.Fields(d.Request, schema.IsComputed) {
		if f.IsList() && slices.Contains(d.leftToCluster, f.Path) {
			warnings = append(warnings, fmt.Sprintf("%s gets the default %s, because the list in the file is empty", d, f.JSONName()))
		}
	}
	return warnings
}

// includes reports whether a resource has all values that another populates at or below a path.
func includes(have, want schema.Object, path string) bool {
	return !slices.ContainsFunc(schema.PopulatedPaths(want.ProtoReflect(), ""), func(populated string) bool {
		return under(populated, path) && !schema.EqualAt(have, want, populated)
	})
}
