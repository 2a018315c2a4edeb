package devicepool

import (
	"cmp"
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
)

type (
	pool   = *argonv1.DevicePool
	device = *argonv1.HostDeviceView
)

func joined(items []string) output.Cell { return output.Plain(strings.Join(items, ",")) }

var columns = []output.Column[pool]{
	output.Text("name", func(v pool) string { return v.GetMeta().GetName() }),
	{Name: "pci", Value: func(v pool) output.Cell { return joined(v.GetSpec().GetPciIds()) }},
	{Name: "usb", Value: func(v pool) output.Cell { return joined(v.GetSpec().GetUsbIds()) }},
	{Name: "devices", Value: func(v pool) output.Cell { return output.Number(v.GetStatus().GetTotal()) }},
	{Name: "free", Value: func(v pool) output.Cell { return output.Number(v.GetStatus().GetFree()) }},
	{Name: "projects", Value: func(v pool) output.Cell { return joined(v.GetSpec().GetProjects()) }},
	output.Text("description", func(v pool) string { return v.GetSpec().GetDescription() }),
}

var deviceColumns = []output.Column[device]{
	output.Text("server", device.GetServer),
	output.Text("bus", func(v device) string { return record.FormatEnum(v.GetDevice().GetBus()) }),
	output.Text("address", func(v device) string { return v.GetDevice().GetAddress() }),
	output.Text("id", func(v device) string { return v.GetDevice().GetId() }),
	output.Text("description", func(v device) string { return v.GetDevice().GetDescription() }),
	output.Text("driver", func(v device) string { return v.GetDevice().GetDriver() }),
	output.Text("group", func(v device) string { return v.GetDevice().GetIommuGroup() }),
	{Name: "pools", Value: func(v device) output.Cell { return joined(v.GetPools()) }},
	output.Text("state", state),
}

func state(d device) string {
	if d.GetMachine() != "" {
		return "used by machine " + d.GetMachine()
	}
	return cmp.Or(d.GetDevice().GetProblem(), "free")
}

// details returns the extra fields that are shown for a single pool.
func details(p pool) []output.Column[pool] {
	fields := []output.Column[pool]{
		{Name: "locations", Value: func(v pool) output.Cell { return joined(v.GetSpec().GetLocations()) }},
	}
	for _, d := range p.GetStatus().GetDevices() {
		functions := append([]string{d.GetDevice().GetAddress()}, d.GetDevice().GetFunctions()...)
		text := fmt.Sprintf("%s/%s: %s", d.GetServer(), strings.Join(functions, "+"), state(d))
		fields = append(fields, output.Field[pool]("device", text))
	}
	return fields
}
