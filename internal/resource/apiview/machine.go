package apiview

import (
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// WithoutSecrets returns a machine for display, without its sensitive or large cloud-init fields.
func WithoutSecrets(m *argonv1.Machine) *argonv1.Machine {
	if m.GetSpec().GetCloudInit() == nil {
		return m
	}
	m = proto.CloneOf(m)
	b := m.GetSpec().GetCloudInit()
	b.PasswordHash, b.UserData, b.NetworkConfig, b.ContentId = "", nil, nil, ""
	return m
}

// PendingRestart lists the changes that take effect only when a running machine next starts.
func PendingRestart(old, now *argonv1.Machine) []string {
	if old.GetAssignment().GetServerId() == "" {
		return nil
	}
	old = record.AsStarted(old)
	var later []string
	if h := old.GetAssignment().GetActiveHardware(); h != nil { // AsStarted returned a copy in this case, so old can be modified
		old.Spec.Cpus, old.Spec.MemoryBytes = record.Resized(now)
		if next := record.HardwareOf(now); next.GetMaxCpus() > max(h.GetCpus(), h.GetMaxCpus()) ||
			next.GetMaxMemoryBytes() > max(h.GetMemoryBytes(), h.GetMaxMemoryBytes()) {
			later = append(later, "higher hotplug limits")
		}
	}
	if old.GetSpec().GetCpus() != now.GetSpec().GetCpus() {
		later = append(later, fmt.Sprintf("%s instead of %d", english.Plural(int(now.GetSpec().GetCpus()), "CPU", ""),
			old.GetSpec().GetCpus()))
	}
	if old.GetSpec().GetMemoryBytes() != now.GetSpec().GetMemoryBytes() {
		later = append(later, fmt.Sprintf("%s of memory instead of %s",
			humanize.IBytes(now.GetSpec().GetMemoryBytes()), humanize.IBytes(old.GetSpec().GetMemoryBytes())))
	}
	switch running, next := record.MachineVersion(old.GetStatus().GetMachineType()), now.GetMachineVersion(); {
	case running == "" || running == next:
	case next == "":
		later = append(later, "the newest machine type")
	default:
		later = append(later, fmt.Sprintf("machine version %s instead of %s", next, running))
	}
	switch had, has := old.GetSpec().GetCloudInit() != nil, now.GetSpec().GetCloudInit() != nil; {
	case had && !has:
		later = append(later, "no cloud-init data")
	case has && !had:
		later = append(later, "cloud-init data")
	}
	if !proto.Equal(old.GetSpec().GetContainer(), now.GetSpec().GetContainer()) {
		later = append(later, "new container settings")
	}
	return later
}
