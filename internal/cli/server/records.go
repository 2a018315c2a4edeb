package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/disk"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// This file implements `argon server ls|show|rm`. The daemon is started in run.go.

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List servers",
		Example: `  argon server ls
  argon server ls --zone cellar
  argon server ls -o json | jq -r '.[] | select(.alive | not) | .server.meta.name'`,
		Args: command.NoArgs,
	}
	req := &argonv1.ListServersRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.Flags().StringVar(&req.Zone, "zone", "", "list only servers in this zone")
	return crud.PrintList(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.ServerView, error) {
		return query.Collect(client.All(ctx, c.Servers.ListServers, req, (*argonv1.ListServersResponse).GetServers))
	})
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a server",
		Example:           "  argon server show s1",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Servers.GetServer(ctx, &argonv1.GetServerRequest{Name: args[0]})
		if err != nil {
			return err
		}
		disks := res.GetServer().GetDisks()
		if err := output.ShowOne(sess.Out, *f, res.GetServer(), Columns(sess), Details); err != nil ||
			*f != output.Table || len(disks) == 0 {
			return err
		}
		fmt.Fprintln(sess.Out)
		return output.PrintList(sess.Out, *f, disks, disk.Columns[1:])
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	var force bool
	var sure confirm.Flag
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove servers from the cluster",
		Long: `Removes servers from the cluster. A live server that has machines or replicas
must be drained first. A lost server is removed only if no data is lost with it;
--force lists what would be lost and removes the server anyway. Power the server
off first: all of its workloads then fail over, even those exempt from fencing.

--force also removes a running server without the vote role, such as a
compromised server. Its certificate is revoked at once, and the command waits
until its lease has expired.`,
		Example: `  argon server drain s4 --evacuate && argon server rm s4
  argon server rm s4 --force   # the server is permanently lost`,
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.ServerNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove a lost or non-voting server, even if data is lost")
	sure.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "server %s removed", func(name string) error {
			if force {
				if err := confirmRemoval(ctx, sess, c, sure, name); err != nil {
					return err
				}
			}
			_, err := c.Servers.RemoveServer(ctx, &argonv1.RemoveServerRequest{Name: name, Force: force})
			return err
		})
	})
	return cmd
}

// confirmRemoval asks for confirmation if removing a server by force would have side effects.
func confirmRemoval(ctx context.Context, sess *session.Session, c *client.Client, sure confirm.Flag, name string) error {
	res, err := c.Servers.GetServer(ctx, &argonv1.GetServerRequest{Name: name})
	if err != nil {
		return err
	}
	costs := res.GetServer().GetRemovalRisks()
	alive, confined := res.GetServer().GetAlive(), record.Confined(res.GetServer().GetServer())
	if alive && confined {
		costs = append(costs, "the server is running: its certificate is revoked, and its workloads are stopped")
	}
	if len(costs) == 0 || alive && !confined {
		return nil // nothing to confirm, or the request will be refused
	}
	if err := confirm.Ask(ctx, sess, sure,
		append([]string{"removing server " + name + " has these consequences:"}, costs...), name); err != nil {
		return fmt.Errorf("remove server %s: %w", name, err)
	}
	return nil
}

func Columns(sess *session.Session) []output.Column[*argonv1.ServerView] {
	type view = *argonv1.ServerView
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetServer().GetMeta().GetName() }),
		{Name: "state", Value: func(v view) output.Cell {
			switch {
			case !v.GetAlive():
				return output.Cell{Text: "lost", Color: output.Red}
			case len(v.GetDraining()) > 0:
				return output.Cell{Text: "draining", Color: output.Yellow}
			case v.GetServer().GetDrain() != nil:
				return output.Cell{Text: "drained", Color: output.Yellow}
			case badDisk(v.GetServer()) != "":
				return output.Cell{Text: "failed disk", Color: output.Red}
			}
			return output.Cell{Text: "alive", Color: output.Green}
		}},
		output.Text("address", func(v view) string { return v.GetServer().GetAddress() }),
		output.Text("zone", func(v view) string { return v.GetServer().GetZone() }),
		output.Text("role", serverRole),
		{Name: "machines", Value: func(v view) output.Cell { return output.Number(v.GetMachines()) }},
		{Name: "instances", Value: func(v view) output.Cell { return output.Number(v.GetInstances()) }},
		{Name: "replicas", Value: func(v view) output.Cell { return output.Number(v.GetReplicas()) }},
		output.Text("cpus", func(v view) string {
			return fmt.Sprintf("%d/%d", v.GetAllocated().GetCpus(), v.GetServer().GetCapacity().GetCpus())
		}),
		{Name: "memory", Value: func(v view) output.Cell {
			return output.Usage(v.GetAllocated().GetMemoryBytes(), v.GetServer().GetCapacity().GetMemoryBytes())
		}},
		{Name: "disk", Value: func(v view) output.Cell {
			return output.Usage(v.GetServer().GetUsed().GetDiskBytes(), v.GetServer().GetCapacity().GetDiskBytes())
		}},
		output.Text("age", func(v view) string {
			return output.Age(sess.Now(), v.GetServer().GetMeta().GetCreated())
		}),
	}
}

// Details are the additional fields shown for a single server.
var Details = []output.Column[*argonv1.ServerView]{
	{Name: "failed disk", Value: func(v *argonv1.ServerView) output.Cell {
		return output.Cell{Text: badDisk(v.GetServer()), Color: output.Red}
	}},
	{Name: "standbys", Value: func(v *argonv1.ServerView) output.Cell { return output.Number(v.GetStandbys()) }},
	output.Text("volumes", func(v *argonv1.ServerView) string { return volumesOn(v.GetUsage()) }),
	{Name: "images", Value: func(v *argonv1.ServerView) output.Cell {
		if v.GetUsage() == nil {
			return output.Plain("")
		}
		return output.Plain(output.Bytes(v.GetUsage().GetImagesBytes()))
	}},
	output.Text("provisioned", func(v *argonv1.ServerView) string {
		return output.Bytes(v.GetAllocated().GetDiskBytes()) + " if all volumes and images were full"
	}),
	{Name: "acceleration", Value: func(v *argonv1.ServerView) output.Cell {
		if why := v.GetServer().GetAccelerationDetail(); why != "" {
			return output.Cell{Text: record.FormatEnum(v.GetServer().GetAcceleration()) + ": " + why, Color: output.Yellow}
		}
		return output.Plain(record.FormatEnum(v.GetServer().GetAcceleration()))
	}},
	output.Text("architecture", func(v *argonv1.ServerView) string {
		return record.FormatEnum(record.ServerArchitecture(v.GetServer()))
	}),
	output.Text("online cpus", func(v *argonv1.ServerView) string { return v.GetServer().GetInventory().GetCpuset() }),
	{Name: "huge pages", Value: func(v *argonv1.ServerView) output.Cell {
		var pools []string
		for _, p := range v.GetServer().GetInventory().GetHugePages() {
			pools = append(pools, output.Bytes(p.GetTotalBytes())+" in pages of "+output.Bytes(p.GetPageBytes()))
		}
		return output.Plain(strings.Join(pools, ", "))
	}},
	output.Text("hypervisors", func(v *argonv1.ServerView) string { return formatHypervisors(v.GetServer()) }),
	output.Text("allowed roles", func(v *argonv1.ServerView) string {
		return record.RoleList(record.Roles(v.GetServer()))
	}),
	output.Text("still draining", func(v *argonv1.ServerView) string { return strings.Join(v.GetDraining(), "; ") }),
	{Name: "shutdown risks", Value: func(v *argonv1.ServerView) output.Cell {
		return output.Cell{Text: strings.Join(v.GetShutdownRisks(), "; "), Color: output.Yellow}
	}},
	output.Text("containment", func(v *argonv1.ServerView) string { return v.GetServer().GetContainment() }),
	output.Text("confinement", func(v *argonv1.ServerView) string { return v.GetServer().GetConfinement() }),
	{Name: "guest network", Value: func(v *argonv1.ServerView) output.Cell {
		if why := v.GetServer().GetNoOutboundReason(); why != "" {
			return output.Cell{Text: "published ports only, no outbound access: " + why, Color: output.Yellow}
		}
		return output.Plain("outbound access, except to the host's loopback")
	}},
	output.Text("version", func(v *argonv1.ServerView) string { return v.GetServer().GetVersion() }),
	output.Text("labels", func(v *argonv1.ServerView) string {
		return output.Labels(v.GetServer().GetMeta().GetLabels())
	}),
	output.Text("data address", func(v *argonv1.ServerView) string { return v.GetServer().GetDataAddress() }),
	{Name: "ports", Value: func(v *argonv1.ServerView) output.Cell {
		s := v.GetServer()
		return output.Plain(fmt.Sprintf("api %d, data %d, etcd peers %d, etcd clients %d",
			s.GetApiPort(), s.GetDataPort(), s.GetPeerPort(), s.GetEtcdPort()))
	}},
	output.Text("id", func(v *argonv1.ServerView) string { return v.GetServer().GetMeta().GetId() }),
}

// badDisk returns the path and problem of a server's failed disk, or "" if it has none.
func badDisk(s *argonv1.Server) string {
	if d := record.BadDisk(s); d != nil {
		return d.GetPath() + ": " + d.GetProblem()
	}
	return ""
}

// volumesOn formats the total disk usage of a server's replicas.
func volumesOn(u *argonv1.Usage) string {
	if u == nil {
		return ""
	}
	var used, snapshots uint64
	for _, r := range u.GetReplicas() {
		used += r.GetUsedBytes()
		snapshots += r.GetSnapshotBytes()
	}
	if snapshots == 0 {
		return output.Bytes(used)
	}
	return output.Bytes(used) + ", of which " + output.Bytes(snapshots) + " is used only by snapshots"
}

func serverRole(v *argonv1.ServerView) string {
	s := v.GetServer()
	role := record.FormatEnum(s.GetVoterRole())
	if v.GetRelay() {
		role = "relay"
	}
	if s.GetWitness() {
		return role + ", witness"
	}
	switch {
	case record.LacksRole(s, record.RoleCompute) && record.LacksRole(s, record.RoleStore):
		return role + ", vote only"
	case record.LacksRole(s, record.RoleCompute):
		return role + ", store only"
	case record.LacksRole(s, record.RoleStore):
		return role + ", compute only"
	}
	return role
}

// formatHypervisors lists the Xen modes and the guest architectures that a server supports.
func formatHypervisors(s *argonv1.Server) string {
	var modes, architectures, parts []string
	for _, c := range s.GetCapabilities() {
		switch hypervisor, feature, _ := strings.Cut(record.FormatEnum(c), "-"); hypervisor {
		case "xen":
			modes = append(modes, feature)
		case "qemu":
			architectures = append(architectures, feature)
		}
	}
	if len(modes) > 0 {
		parts = append(parts, fmt.Sprintf("xen (%s) with %s for domains",
			strings.Join(modes, ", "), output.Bytes(s.GetCapacity().GetXenMemoryBytes())))
	}
	if len(architectures) > 0 {
		parts = append(parts, fmt.Sprintf("qemu (%s)", strings.Join(architectures, ", ")))
	}
	return strings.Join(parts, "; ")
}
