package machines

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// The catalog stores app instances as machine records (docs/decisions/0045). This file rejects
// operations and settings that require a virtual machine when they are applied to an instance.

// rejectInstance returns an error if m is an app instance or a file server. It accepts a nil m.
func rejectInstance(m *catalogv1.Machine) error {
	if record.IsFileServer(m.GetSpec()) {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is a share, not a virtual machine", m.GetMeta().GetName()).
			Suggest(resource.Remedy(resource.ActionReadHelp, "share", ""))
	}
	if c := m.GetInstanceOf(); c != nil {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is an instance of app %s, not a virtual machine",
			subject(m), c.GetApp()).
			Suggest(resource.Remedy(resource.ActionReadHelp, "app", ""))
	}
	return nil
}

// virtualMachine returns the named machine, which may be a system container, or an error if it is an app instance.
func virtualMachine(st *catalog.State, name string) (*catalogv1.Machine, error) {
	m, ok := resource.ByName(&st.Machines, name)
	if !ok {
		return nil, resource.NotFound("machine", name)
	}
	return m, rejectInstance(m)
}

// RejectMachineSettings returns an error if an app sets MachineSpec fields that a container cannot
// support.
func RejectMachineSettings(_ *catalog.State, app *catalogv1.App) error {
	spec, is := app.GetSpec().GetTemplate(), resource.Object{Kind: "app", Name: app.GetMeta().GetName()}
	if len(spec.GetVolumeIds()) > 0 || len(spec.GetContainer().GetMounts()) > 0 {
		return resource.Invalidf("%s: volumeIds and mounts cannot be set: list volumes in spec.volumes", is)
	}
	if c := spec.GetContainer(); c.GetSystem() || c.GetOwnNetworkConfig() {
		return resource.Invalidf("%s: system and ownNetworkConfig apply only to machines", is)
	}
	if app.GetSpec().GetJob() != nil && spec.GetContainer().GetRestart() != "" {
		return resource.Invalidf("%s: a job has no restart policy: set its number of retries instead", is)
	}
	m := spec.ProtoReflect()
	for _, field := range schema.Fields(&catalogv1.Machine{}, schema.IsVMOnly) {
		f := field.FieldDescriptor
		if m.Has(f) && (f.Message() == nil || f.IsMap() || f.IsList() || len(schema.PopulatedPaths(m.Get(f).Message(), "")) > 0) {
			return resource.Invalidf("%s: %s applies only to virtual machines", is, f.JSONName())
		}
	}
	if spec.GetOnFailure() == argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME || record.FaultTolerant(spec) {
		return resource.Invalidf("%s: a container cannot resume from a checkpoint or a standby: use the policy restart or stay", is)
	}
	return nil
}
