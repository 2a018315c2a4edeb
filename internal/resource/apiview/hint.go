package apiview

import (
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Catalog records store a problem as plain text. The functions in this file attach suggested
// actions (remedies) to that text for API responses.

// diskProblem returns the problem that is recorded for a disk, together with any suggested actions.
func diskProblem(d *argonv1.Disk) *argonv1.Hint {
	name, problem := record.DiskName(d), d.GetProblem()
	switch problem {
	case record.DiskNotFound:
		return record.Hint(problem, resource.RemedyWith(resource.ActionAddDisk, "disk", name, "missing"),
			resource.Remedy(resource.ActionRemoveLost, "disk", name))
	case record.DiskAdopted:
		return record.Hint(problem, resource.RemedyWith(resource.ActionAddDisk, "disk", name, "adopted"),
			resource.Remedy(resource.ActionRemove, "disk", name))
	}
	return record.Hint(problem)
}

// statusReason returns the reason in a machine's status, together with a suggested action. It
// returns nil if there is no action to suggest.
func statusReason(st *catalog.State, m *catalogv1.Machine) *argonv1.Hint {
	reason := m.GetStatus().GetReason()
	if reason == "" {
		return nil
	}
	switch hold := workload.HoldOf(st, m); {
	case hold == workload.HoldPaused:
		return record.Hint(reason, resource.Remedy(resource.ActionResume, "cluster", ""))
	case hold.MayRun():
		return record.Hint(reason, resource.Remedy(resource.ActionConfirmOff, "server", resource.ServerName(st, hold.ServerID(m))))
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		switch v := st.Volumes.Get(id); {
		case strings.HasSuffix(reason, record.UntrustedError(v).Error()):
			return record.Hint(reason, resource.Remedy(resource.ActionTrust, "volume", v.GetMeta().GetName()))
		case strings.HasSuffix(reason, record.NoInSyncReplica(v)):
			return record.Hint(reason, resource.Remedy(resource.ActionShow, "volume", v.GetMeta().GetName()))
		}
	}
	return nil
}
