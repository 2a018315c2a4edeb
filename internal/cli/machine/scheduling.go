package machine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// schedulingFlags holds the flags that decide whether, when and where a machine starts, and which
// host resources it gets.
type schedulingFlags struct {
	order           uint32
	delay           time.Duration
	template        bool
	cpuset          string
	hugePages       cliflag.ByteSize
	labels, devices []string
}

func (s *schedulingFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Uint32Var(&s.order, "start-order", 0,
		"position in the project's start order; lower numbers start first and stop last, and 0 means after all numbered machines")
	f.DurationVar(&s.delay, "start-delay", 0, "time that later machines in the start order wait after this machine has started")
	f.BoolVar(&s.template, "template", false, "make the machine a template, which can be cloned but not started")
	f.StringVar(&s.cpuset, "cpuset", "", "pin the machine to the host CPUs in `LIST`, such as 4-7,12")
	f.Var(&s.hugePages, "huge-pages", "back the memory with huge pages of this size: 2MiB or 1GiB; 0 means normal pages")
	f.StringSliceVar(&s.labels, "on-label", nil,
		"run only on servers with the label `KEY=VALUE` (repeatable; replaces the list, and \"\" clears it)")
	f.StringSliceVar(&s.devices, "host-device", nil,
		"pass through a PCI or USB device from `POOL` (repeatable; replaces the list, and \"\" clears it)")
	completion.Words(cmd, "huge-pages", "2MiB", "1GiB")
}

func (s *schedulingFlags) fields() []specField {
	return []specField{
		{"start-order", "start_order", put(func(m *argonv1.MachineSpec) { m.StartOrder = s.order })},
		{"start-delay", "start_delay", func(m *argonv1.MachineSpec) (err error) {
			if s.delay != 0 {
				m.StartDelay, err = cliflag.WholeSeconds(s.delay)
			}
			return err
		}},
		{"template", "template", put(func(m *argonv1.MachineSpec) { m.Template = s.template })},
		{"cpuset", "cpuset", put(func(m *argonv1.MachineSpec) { m.Cpuset = s.cpuset })},
		{"huge-pages", "huge_page_bytes", put(func(m *argonv1.MachineSpec) { m.HugePageBytes = uint64(s.hugePages) })},
		{"host-device", "device_pools", put(func(m *argonv1.MachineSpec) { m.DevicePools = s.devices })},
		{"on-label", "server_labels", s.putLabels},
	}
}

func (s *schedulingFlags) putLabels(m *argonv1.MachineSpec) error {
	m.ServerLabels = map[string]string{}
	for _, label := range s.labels {
		key, value, _ := strings.Cut(label, "=")
		if value == "" || m.ServerLabels[key] != "" {
			return errors.New("want KEY=VALUE, with one value for each key")
		}
		m.ServerLabels[key] = value
	}
	return nil
}

func startOrderCell(v *argonv1.Machine) output.Cell {
	s := v.GetSpec()
	switch delay := s.GetStartDelay().AsDuration(); {
	case s.GetStartOrder() == 0:
		return output.Plain("")
	case delay > 0:
		return output.Plain(fmt.Sprintf("%d, then a delay of %v", s.GetStartOrder(), delay))
	}
	return output.Number(s.GetStartOrder())
}

func hugePagesCell(v *argonv1.Machine) output.Cell {
	size := cliflag.ByteSize(v.GetSpec().GetHugePageBytes())
	return output.Plain(size.String())
}

func hostDevicesCell(v *argonv1.Machine) output.Cell {
	pools, allocated := slices.Clone(v.GetSpec().GetDevicePools()), v.GetStatus().GetDevices()
	for i := range min(len(pools), len(allocated)) {
		pools[i] += " (" + allocated[i].GetAddress() + ")"
	}
	return output.Plain(strings.Join(pools, ", "))
}
