package machines

import (
	"cmp"
	"maps"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file validates the settings that decide whether, when and where a machine starts.

func checkScheduling(name string, s *argonv1.MachineSpec) error {
	if s.GetStartDelay().AsDuration() > 0 && s.GetStartOrder() == 0 {
		return resource.Invalidf("machine %s: a start delay requires a start order", name)
	}
	if err := cmp.Or(hardware.CheckDedicated(s), resource.CheckLabels(s.GetServerLabels())); err != nil {
		return resource.Invalidf("machine %s: %w", name, err)
	}
	if obstacle := hardware.ContinueObstacle(s); record.FaultTolerant(s) && obstacle != "" {
		return resource.Invalidf("machine %s: the failover policy continue cannot be combined with %s", name, obstacle)
	}
	return nil
}

// checkSchedulingChange rejects changes that a machine with a guest or saved memory cannot follow.
// Placement relies on the spec describing the dedicated resources that the guest holds.
func checkSchedulingChange(l *placement.Ledgers, st *catalog.State, old, m *catalogv1.Machine) error {
	was, is, name := old.GetSpec(), m.GetSpec(), m.GetMeta().GetName()
	switch {
	case !record.Active(m) && !record.KeepsMemory(m):
	case is.GetHugePageBytes() != 0 && was.GetMemoryBytes() != is.GetMemoryBytes():
		return resource.Errorf(resource.ReasonRunning, "%s must be stopped to change the size of memory in huge pages",
			resource.Object{Kind: "machine", Name: name}).Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	case record.ToRun(m) && !maps.Equal(was.GetServerLabels(), is.GetServerLabels()) &&
		workload.CheckServerLabels(m, st.Servers.Get(m.GetAssignment().GetServerId())) != nil:
		return checkPlaceable(l.Of(st), m)
	}
	return nil
}

// rejectTemplate returns an error if a machine is a template.
func rejectTemplate(m *catalogv1.Machine) error {
	if !m.GetSpec().GetTemplate() {
		return nil
	}
	return resource.Errorf(resource.ReasonUnsuitable,
		"%s is a template and cannot run: clone it, or convert it back with --template=false",
		subject(m))
}
