package store

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
)

type view = *argonv1.Store

var columns = []output.Column[view]{
	output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
	output.Text("type", func(v view) string {
		if v.GetSpec().GetExternal() != nil {
			return "ceph (external)"
		}
		return "ceph"
	}),
	{Name: "state", Value: state},
	{Name: "used", Value: func(v view) output.Cell {
		if s := v.GetStatus(); s.GetUsedBytes()+s.GetAvailableBytes() > 0 {
			return output.Usage(s.GetUsedBytes(), s.GetUsedBytes()+s.GetAvailableBytes())
		}
		return output.Plain("")
	}},
	{Name: "volumes", Value: func(v view) output.Cell { return output.Number(v.GetStatus().GetVolumes()) }},
	{Name: "shares", Value: func(v view) output.Cell { return output.Number(v.GetStatus().GetShares()) }},
	output.Text("default", func(v view) string {
		if v.GetStatus().GetIsDefault() {
			return "yes"
		}
		return ""
	}),
}

var details = []output.Column[view]{
	output.Text("detail", func(v view) string {
		if status := v.GetStatus(); status.GetHealth() != 0 {
			return status.GetDetail()
		}
		return nextStep(v)
	}),
	output.Text("replicas", func(v view) string {
		if v.GetStatus().GetFailureDomain() == "" {
			return ""
		}
		return fmt.Sprintf("%d, one per %s", v.GetSpec().GetReplicas(), v.GetStatus().GetFailureDomain())
	}),
	output.Text("monitors", monitors),
	output.Text("disks", disks),
	output.Text("fsid", func(v view) string { return v.GetStatus().GetCeph().GetFsid() }),
	output.Text("user", func(v view) string { return "client." + v.GetStatus().GetCeph().GetUser() }),
	output.Text("pool", func(v view) string { return v.GetStatus().GetCeph().GetPool() }),
	output.Text("file system", func(v view) string { return v.GetStatus().GetCeph().GetFileSystem() }),
	{Name: "scrubbed", Value: func(v view) output.Cell {
		s := v.GetStatus()
		if n := s.GetInconsistentGroups(); n > 0 {
			return output.Cell{Text: english.Plural(int(n), "inconsistent placement group", ""), Color: output.Red}
		}
		return output.Plain(output.Time(s.GetScrubbed()))
	}},
}

func state(s *argonv1.Store) output.Cell {
	switch health := s.GetStatus().GetHealth(); {
	case s.GetMeta().GetDeleting():
		return output.Cell{Text: "removing", Color: output.Yellow}
	case health == cephrecord.StoreUnavailable:
		return output.Cell{Text: "unavailable", Color: output.Red}
	case s.GetStatus().GetFull():
		return output.Cell{Text: "full", Color: output.Red}
	case health == cephrecord.StoreDegraded:
		return output.Cell{Text: "degraded", Color: output.Yellow}
	case health == cephrecord.StoreHealthy:
		return output.Cell{Text: "healthy", Color: output.Green}
	}
	return output.Cell{Text: "creating", Color: output.Yellow}
}

// StatusCell summarizes the health of all stores for "argon status".
func StatusCell(status *argonv1.StatusResponse) (summary output.Cell) {
	var parts []string
	for _, s := range status.GetStores() {
		cell := state(s)
		parts = append(parts, s.GetMeta().GetName()+" "+cell.Text)
		if cell.Color != output.Green && summary.Color != output.Red {
			summary.Color = cell.Color
		}
	}
	summary.Text = strings.Join(parts, ", ")
	return summary
}

func monitors(v view) string {
	var parts []string
	for _, m := range v.GetStatus().GetDeployment().GetMonitors() {
		text := v.GetStatus().GetServerNames()[m.GetServerId()]
		if !m.GetJoined() || m.GetProblem() != "" {
			text += " (" + cmp.Or(m.GetProblem(), "joining") + ")"
		}
		parts = append(parts, text)
	}
	return cmp.Or(strings.Join(parts, ", "), v.GetStatus().GetCeph().GetMonitors())
}

func disks(v view) string {
	var parts []string
	for _, d := range v.GetStatus().GetDeployment().GetDisks() {
		condition := record.FormatEnum(d.GetPhase())
		if d.GetPhase() == cephrecord.OSDActive && !d.GetUp() {
			condition = "down"
		}
		if d.GetWaitingFor() != "" {
			condition += ", waiting for " + d.GetWaitingFor()
		}
		parts = append(parts, fmt.Sprintf("%s on %s (%s)", cephrecord.OSDName(d), v.GetStatus().GetServerNames()[d.GetServerId()],
			cmp.Or(d.GetProblem(), condition)))
	}
	return strings.Join(parts, ", ")
}

// nextStep describes the step that the creation of a store is waiting for.
func nextStep(v view) string {
	d := v.GetStatus().GetDeployment()
	step := func(daemon, serverID, problem string) string {
		return strings.TrimSuffix(fmt.Sprintf("starting %s on %s: %s", daemon, v.GetStatus().GetServerNames()[serverID], problem), ": ")
	}
	for _, m := range d.GetMonitors() {
		if !m.GetJoined() || m.GetProblem() != "" {
			return step("the monitor", m.GetServerId(), m.GetProblem())
		}
	}
	for _, disk := range d.GetDisks() {
		if !disk.GetUp() {
			return step(cephrecord.OSDName(disk), disk.GetServerId(), disk.GetProblem())
		}
	}
	if d != nil && !d.GetCreated() {
		return "creating the pools and the file system"
	}
	return "reading Ceph's health"
}
