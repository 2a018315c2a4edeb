package share

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/share"
)

type column = output.Column[*argonv1.Share]

var columns = []column{
	output.Text("name", func(v *argonv1.Share) string { return v.GetMeta().GetName() }),
	{Name: "state", Value: func(v *argonv1.Share) output.Cell {
		if v.GetStatus().GetFileServer() == nil {
			return output.Plain("pending")
		}
		return app.InstanceSummary(v.GetStatus().GetFileServer())
	}},
	output.Text("server", func(v *argonv1.Share) string { return v.GetStatus().GetFileServer().GetStatus().GetServerName() }),
	output.Text("address", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetAddresses(), ",") }),
	output.Text("size", func(v *argonv1.Share) string { return output.Bytes(v.GetSpec().GetSizeBytes()) }),
	{Name: "used", Value: func(v *argonv1.Share) output.Cell {
		if v.GetStatus().GetUsage() == nil {
			return output.Plain("")
		}
		return output.Usage(v.GetStatus().GetUsage().GetUsedBytes(), v.GetStatus().GetUsage().GetTotalBytes())
	}},
	{Name: "problem", Value: func(v *argonv1.Share) output.Cell {
		return output.Cell{Text: v.GetStatus().GetProblem(), Color: output.Yellow}
	}},
}

var usersColumn = output.Text("used by", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetUsers(), ", ") })

var snapshotsColumn = output.Text("snapshots", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetSnapshots(), ", ") })

// details are the additional fields of "argon share show".
var details = []column{
	output.Text("network", func(v *argonv1.Share) string { return v.GetStatus().GetNetwork() }),
	output.Text("store", func(v *argonv1.Share) string { return v.GetSpec().GetStore() }),
	output.Text("subvolume", func(v *argonv1.Share) string { return v.GetStatus().GetSubvolume().GetPath() }),
	output.Text("volume", func(v *argonv1.Share) string { return v.GetStatus().GetVolume() }),
	{Name: "replicas", Value: func(v *argonv1.Share) output.Cell {
		if v.GetStatus().GetSubvolume() != nil {
			return output.Plain("")
		}
		return output.Number(v.GetSpec().GetReplicas())
	}},
	output.Text("memory", func(v *argonv1.Share) string { return output.Bytes(v.GetSpec().GetMemoryBytes()) }),
	output.Text("root squash", func(v *argonv1.Share) string { return strconv.FormatBool(v.GetSpec().GetExport().GetRootSquash()) }),
	output.Text("read-only", func(v *argonv1.Share) string { return strconv.FormatBool(v.GetSpec().GetExport().GetReadOnly()) }),
	usersColumn,
	output.Text("allowed", func(v *argonv1.Share) string {
		var all []string
		for _, g := range v.GetSpec().GetExport().GetAllow() {
			if g.GetReadOnly() {
				all = append(all, g.GetCidr()+" (read-only)")
			} else {
				all = append(all, g.GetCidr())
			}
		}
		return strings.Join(all, ", ")
	}),
	snapshotsColumn,
	output.Text("fstab", func(v *argonv1.Share) string { return fstabEntry(v, v.GetStatus().GetAddresses()) }),
	output.Text("fstab outside", func(v *argonv1.Share) string { return fstabEntry(v, v.GetStatus().GetFloatingIps()) }),
}

// fstabEntry returns the line that mounts a share from the first of the addresses, or "" if there
// is no address.
func fstabEntry(v *argonv1.Share, addresses []string) string {
	address, err := netip.ParseAddr(cmp.Or(addresses...))
	if err != nil {
		return ""
	}
	m := share.Mount{Address: address, Path: "/mnt/" + v.GetMeta().GetName(), ReadOnly: v.GetSpec().GetExport().GetReadOnly()}
	return strings.Join(m.FstabFields(), " ")
}
