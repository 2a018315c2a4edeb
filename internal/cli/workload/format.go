package workload

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// FormatChange formats the time and author of a record's last change.
func FormatChange(c *argonv1.Change) string {
	if c == nil {
		return ""
	}
	return output.Time(c.GetTime()) + " by " + c.GetBy()
}

// Addresses returns a machine's assigned addresses, followed by any others that its guest agent
// reports.
func Addresses(m *argonv1.Machine) []string {
	var list []string
	for _, n := range m.GetSpec().GetNetworks() {
		list = append(list, n.GetAddresses()...)
	}
	for _, a := range m.GetStatus().GetGuest().GetAddresses() {
		if !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	return list
}

func MachineState(m *argonv1.Machine) output.Cell {
	if m.GetSpec().GetTemplate() {
		return output.Plain("template")
	}
	state := m.GetStatus().GetState()
	c := output.Plain(record.FormatEnum(state))
	switch state {
	case argonv1.MachineState_MACHINE_STATE_RUNNING:
		c.Color = output.Green
	case argonv1.MachineState_MACHINE_STATE_FAILED:
		c.Color = output.Red
	case argonv1.MachineState_MACHINE_STATE_PENDING, argonv1.MachineState_MACHINE_STATE_PAUSED:
		c.Color = output.Yellow
	}
	return c
}
