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

func text(name string, value func(*argonv1.Share) string) column {
	return column{Name: name, Value: func(v *argonv1.Share) output.Cell { return output.Plain(value(v)) }}
}

var columns = []column{
	text("name", func(v *argonv1.Share) string { return v.GetMeta().GetName() }),
	{Name: "state", Value: func(v *argonv1.Share) output.Cell {
		if v.GetStatus().GetFileServer() == nil {
			return output.Plain("pending")
		}
		return app.InstanceSummary(v.GetStatus().GetFileServer())
	}},
	text("server", func(v *argonv1.Share) string { return v.GetStatus().GetFileServer().GetStatus().GetServerName() }),
	text("address", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetAddresses(), ",") }),
	text("size", func(v *argonv1.Share) string { return output.Bytes(v.GetSpec().GetSizeBytes()) }),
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

var usersColumn = text("used by", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetUsers(), ", ") })

var snapshotsColumn = text("snapshots", func(v *argonv1.Share) string { return strings.Join(v.GetStatus().GetSnapshots(), ", ") })

// details are the additional fields of "argon share show".
var details = []column{
	text("network", func(v *argonv1.Share) string { return v.GetStatus().GetNetwork() }),
	text("store", func(v *argonv1.Share) string { return v.GetSpec().GetStore() }),
	text("subvolume", func(v *argonv1.Share) string { return v.GetStatus().GetSubvolume().GetPath() }),
	text("volume", func(v *argonv1.Share) string { return v.GetStatus().GetVolume() }),
	{Name: "replicas", Value: func(v *argonv1.Share) output.Cell {
		if v.GetStatus().GetSubvolume() != nil {
			return output.Plain("")
		}
		return output.Number(v.GetSpec().GetReplicas())
	}},
	text("memory", func(v *argonv1.Share) string { return output.Bytes(v.GetSpec().GetMemoryBytes()) }),
	text("root squash", func(v *argonv1.Share) string { return strconv.FormatBool(v.GetSpec().GetExport().GetRootSquash()) }),
	text("read-only", func(v *argonv1.Share) string { return strconv.FormatBool(v.GetSpec().GetExport().GetReadOnly()) }),
	usersColumn,
	text("allowed", func(v *argonv1.Share) string {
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
	text("fstab", func(v *argonv1.Share) string { return fstabEntry(v, v.GetStatus().GetAddresses()) }),
	text("fstab outside", func(v *argonv1.Share) string { return fstabEntry(v, v.GetStatus().GetFloatingIps()) }),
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
