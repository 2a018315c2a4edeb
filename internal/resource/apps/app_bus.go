package apps

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

const (
	// busData is the mount path of a bus's volume, and busSize is the volume's default size.
	busData = "/data"
	busSize = 10 << 10 * resource.MiB
	// busMemory is the percentage of a bus's memory that is used as GOMEMLIMIT, the garbage
	// collector's soft limit.
	busMemory = 80
)

// appBus fills in the fixed settings of a bus, and validates an app's messaging group.
func appBus(_ *catalog.State, app *catalogv1.App) error {
	s, c, is := app.GetSpec(), app.GetSpec().GetTemplate().GetContainer(), resourceOf(app)
	if c.GetMessagingGroup() != "" {
		if err := resource.CheckName("messaging group", c.GetMessagingGroup()); err != nil {
			return err
		}
	}
	if !c.GetBus() {
		return nil
	}
	is.Kind = "bus"
	switch {
	case c.GetImageId() != "" || c.GetMessagingGroup() != "" || len(s.GetAllowMessaging()) > 0 ||
		len(c.GetSecrets()) > 0 || len(s.GetTemplate().GetPorts()) > 0 || len(s.GetTemplate().GetNetworks()) > 0:
		return resource.Invalidf("%s: a message bus is built in and cannot have an image, secrets, networks or ports", is)
	case s.GetJob() != nil || s.GetEverywhere() || s.GetInstances() > 1:
		return resource.Invalidf("%s: a message bus has exactly one instance: create another bus for more capacity", is)
	case len(s.GetVolumes()) > 1 || len(s.GetVolumes()) == 1 && (s.GetVolumes()[0].GetLocal() || s.GetVolumes()[0].GetReadOnly()):
		return resource.Invalidf("%s: a message bus has exactly one volume, which must be replicated", is)
	}
	if len(s.GetVolumes()) == 0 {
		s.Volumes = []*argonv1.AppVolume{{}}
	}
	given := proto.CloneOf(s)
	s.Singleton = true
	v := s.GetVolumes()[0]
	v.Name, v.Path, v.SizeBytes = "bus-"+app.GetMeta().GetName(), busData, cmp.Or(v.GetSizeBytes(), busSize)
	c.Command, c.ReadOnly = []string{bus.BinaryPath, "bus", "run", busData}, true
	c.Environment = []string{fmt.Sprintf("GOMEMLIMIT=%d", s.GetTemplate().GetMemoryBytes()/100*busMemory)}
	c.Health = &argonv1.HealthCheck{HttpPath: bus.HealthPath, Port: bus.HealthPort}
	if overridesBus(given, s) {
		return resource.Invalidf("%s: a message bus's command, environment, health check, "+
			"volume name and mount path are fixed: omit them", is)
	}
	return nil
}

// overridesBus reports whether the spec that was given for a bus tries to change any of the
// settings that are fixed for every bus.
func overridesBus(given, fixed *argonv1.AppSpec) bool {
	c, v := given.GetTemplate().GetContainer(), given.GetVolumes()[0]
	return len(c.GetCommand()) > 0 && !slices.Equal(c.GetCommand(), fixed.GetTemplate().GetContainer().GetCommand()) ||
		c.GetHealth() != nil && !proto.Equal(c.GetHealth(), fixed.GetTemplate().GetContainer().GetHealth()) ||
		slices.ContainsFunc(c.GetEnvironment(), func(e string) bool { return !strings.HasPrefix(e, "GOMEMLIMIT=") }) ||
		v.GetName() != "" && v.GetName() != fixed.GetVolumes()[0].GetName() || v.GetPath() != "" && v.GetPath() != busData
}

// CreateBus creates the app that runs a bus.
func (s Service) CreateBus(ctx context.Context, req *argonv1.CreateBusRequest) (*argonv1.CreateBusResponse, error) {
	container := &argonv1.Container{Bus: true}
	if limit := req.GetLimitBytes(); limit > 0 {
		container.Arguments = []string{fmt.Sprintf("--limit=%dMiB", limit/resource.MiB)}
	}
	app := &argonv1.App{
		Meta: &argonv1.Meta{Name: cmp.Or(req.GetName(), bus.DefaultName)},
		Spec: &argonv1.AppSpec{
			Singleton: true, Instances: new(uint32(1)), Zone: req.GetZone(),
			Template: &argonv1.MachineSpec{Container: container, MemoryBytes: req.GetMemoryBytes()},
			Volumes:  []*argonv1.AppVolume{{SizeBytes: req.GetSizeBytes(), Replicas: req.GetReplicas()}},
		},
	}
	res, err := standard.For(s.Env, Kind()).CreateResource(ctx, &argonv1.CreateResourceRequest{Resource: schema.Wrap(app)})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateBusResponse{App: res.GetResource().GetApp()}, nil
}
