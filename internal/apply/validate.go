package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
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
	return cmp.Or(p.checkComposeOwner(d), p.checkComposeStorage(d), p.checkRegistry(d))
}

// dryRun validates the steps against the state that the earlier steps would leave. After a step whose effect it cannot
// predict, it validates only the kinds that depend on no workload and no storage.
func (c Service) dryRun(ctx context.Context, st *catalog.State, now *State, steps []Step) (err error) {
	exact := true
	for i := 0; i < len(steps) && err == nil; i++ {
		s := steps[i]
		if !exact && !kindNamed(s.Kind).clusterWide() && s.Kind != catalog.KindSecret {
			continue
		}
		switch request := proto.Clone(s.desired).(type) {
		case *argonv1.CreateVolumeRequest, *argonv1.CreateShareRequest, *argonv1.SetRegistryRequest:
		case *argonv1.CreateAppRequest:
			if err := machines.CheckMounts(s.Object, request.GetSpec().GetVolumes()); err != nil {
				return err
			}
			omitPlannedStorage(request.GetSpec(), steps)
			if needed := now.imageOf(s); needed != nil && needed.GetName() == "" {
				st = c.assumeImage(st, request.GetSpec().GetTemplate().GetContainer())
			}
			st, err = c.dryRunApp(ctx, st, s, request)
		case *argonv1.CreateMachineRequest:
			if exact = len(s.changes) > 0 && !slices.ContainsFunc(steps[:i], Step.changesStorage); exact {
				st, err = c.dryRunMachine(ctx, st, s)
				exact = !s.startsOrStops()
			}
		case schema.Object:
			if !resource.RightsOf(ctx, st).Permits(schema.Kind(schema.KindOf(request)).GetWrite(), st.Project()) {
				return nil // The step will be denied, and its other errors would reveal what exists.
			}
			if i > 0 && s.deferred() { // The controller has yet to create the instances of new apps.
				exact = false
				continue
			}
			st, err = c.Resources.Preview(ctx, st, s.mutation())
		default:
			exact = false
		}
	}
	return err
}

// assume returns a state that also contains a new record.
func (c Service) assume(st *catalog.State, r catalog.Record) *catalog.State {
	next, _ := c.Env.Store.Txn().Create(r).Preview(st)
	return next
}

// assumeImage replaces an image that has yet to be imported with one that suits every app and server.
func (c Service) assumeImage(st *catalog.State, of *argonv1.Container) *catalog.State {
	i := &argonv1.Image{
		Meta: st.NewMeta(strings.ToLower(catalog.NewID())), SourceFormat: string(image.App),
		Config: &argonv1.ImageConfig{Entrypoint: []string{"true"}, Health: &argonv1.HealthCheck{Command: []string{"true"}}},
	}
	for number := range argonv1.Architecture_name {
		i.Architectures = append(i.Architectures, argonv1.Architecture(number))
	}
	of.ImageId = i.GetMeta().GetName()
	return c.assume(st, i)
}

// omitPlannedStorage removes the mounts of the volumes and shares that the steps create or change.
func omitPlannedStorage(spec *argonv1.AppSpec, steps []Step) {
	planned := func(kind, name string) bool {
		return slices.ContainsFunc(steps, func(s Step) bool { return s.Object == object(kind, name) })
	}
	spec.Volumes = slices.DeleteFunc(spec.Volumes, func(v *argonv1.AppVolume) bool {
		return planned(catalog.KindVolume, appplan.VolumeName(v, 1))
	})
	spec.Template.Shares = slices.DeleteFunc(spec.Template.Shares, func(m *argonv1.ShareMount) bool {
		return planned(kindShare, m.GetName())
	})
}

func (c Service) dryRunApp(ctx context.Context, st *catalog.State, s Step, request *argonv1.CreateAppRequest) (*catalog.State, error) {
	return c.Env.Preview(ctx, st, func(st *catalog.State, txn *catalog.Txn) error {
		app := proto.CloneOf(catalog.NamedIn(&st.Apps, st.Project(), s.Name))
		if len(s.changes) == 0 || app == nil {
			return apps.PlanCreate(st, txn, request, nil)
		}
		err := c.Apps.PlanUpdate(st, app, &argonv1.SetAppRequest{Name: s.Name, Spec: request.GetSpec()})
		txn.Put(app)
		return err
	})
}

func (s Step) changesStorage() bool { return s.Kind == catalog.KindVolume || s.Kind == kindShare }

func (c Service) dryRunMachine(ctx context.Context, st *catalog.State, s Step) (*catalog.State, error) {
	return c.Env.Preview(ctx, st, func(st *catalog.State, txn *catalog.Txn) error {
		m := proto.CloneOf(catalog.NamedIn(&st.Machines, st.Project(), s.Name))
		if m == nil {
			return resource.NotFound(catalog.KindMachine, s.Name)
		}
		_, err := machines.PlanUpdate(c.Env, st, txn, m, s.machineUpdate())
		txn.Put(m)
		return err
	})
}
