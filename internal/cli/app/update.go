package app

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file defines the flags of `argon app update` that remove list entries. It also contains the
// code that waits for volume resizes to finish.

// removeFlags names the entries to remove from an app's lists.
type removeFlags struct {
	volumes, shares, ports, networks, env, secrets, envSecrets, serverLabels, capabilities []string
	options                                                                                optionRemovals

	dependencies, messaging []string
}

func (r *removeFlags) add(cmd *cobra.Command) {
	r.options.add(cmd)
	f := cmd.Flags()
	f.StringArrayVar(&r.volumes, "remove-volume", nil, "unmount a volume, given by its `NAME|PATH`, and keep its data (repeatable)")
	f.StringArrayVar(&r.shares, "remove-share", nil, "unmount a share, given by its `NAME|PATH` (repeatable)")
	f.StringArrayVar(&r.dependencies, "remove-depends-on", nil, "remove the dependency on this `APP` (repeatable)")
	f.StringSliceVar(&r.messaging, "deny-messaging", nil, "stop allowing another `APP` to join this app's messaging group (repeatable)")
	f.StringArrayVar(&r.ports, "unpublish", nil, "stop publishing this `HOST_PORT[/udp]`, such as 8080 (repeatable)")
	f.StringArrayVar(&r.networks, "remove-network", nil, "leave the network with this `NAME` (repeatable)")
	f.StringArrayVar(&r.env, "remove-env", nil, "remove the environment variable with this `NAME` (repeatable)")
	f.StringSliceVar(&r.capabilities, "remove-cap", nil, "remove the added Linux capability `CAP` (repeatable)")
	f.StringArrayVar(&r.secrets, "remove-secret", nil,
		"remove a secret file, given by its secret's name or its path, as `SECRET|PATH` (repeatable)")
	f.StringArrayVar(&r.envSecrets, "remove-env-secret", nil, "remove the secret environment variable with this `NAME` (repeatable)")
	f.StringArrayVar(&r.serverLabels, "remove-on-label", nil, "stop requiring the server label with this `KEY` (repeatable)")
}

// apply removes the entries that the flags name from s. The networks in s must be identified by
// name, not by ID. Removing an entry that s does not have is an error.
func (r *removeFlags) apply(s *argonv1.AppSpec) error {
	of, c := s.GetTemplate(), s.GetTemplate().GetContainer()
	return cmp.Or(
		r.options.apply(c),
		cliflag.RemoveEntries(&s.Volumes, "remove-volume", r.volumes, func(v *argonv1.AppVolume) []string {
			return []string{v.GetName(), v.GetPath()}
		}),
		cliflag.RemoveEntries(&s.DependsOn, "remove-depends-on", r.dependencies,
			func(d *argonv1.AppDependency) []string { return []string{d.GetApp()} }),
		cliflag.RemoveEntries(&s.AllowMessaging, "deny-messaging", r.messaging, func(name string) []string { return []string{name} }),
		cliflag.RemoveEntries(&of.Shares, "remove-share", r.shares, func(m *argonv1.ShareMount) []string {
			return []string{workload.ShareSource(m), m.GetPath()}
		}),
		cliflag.RemoveEntries(&of.Ports, "unpublish", expandPortRanges(r.ports), func(p *argonv1.PublishedPort) []string {
			return []string{strings.TrimSuffix(portKey(p), "/tcp"), portKey(p), workload.FormatPorts([]*argonv1.PublishedPort{p})}
		}),
		cliflag.RemoveEntries(&of.Networks, "remove-network", r.networks, func(n *argonv1.NetworkInterface) []string {
			return []string{n.GetNetworkId()}
		}),
		cliflag.RemoveEntries(&c.Capabilities, "remove-cap", capabilityNames(r.capabilities),
			func(name string) []string { return []string{name} }),
		cliflag.RemoveEntries(&c.Environment, "remove-env", r.env, func(e string) []string { return []string{envKey(e)} }),
		cliflag.RemoveEntries(&c.Secrets, "remove-secret", r.secrets, func(u *argonv1.SecretRef) []string {
			if u.GetVariable() != "" {
				return nil
			}
			return []string{u.GetName(), u.GetPath()}
		}),
		cliflag.RemoveEntries(&c.Secrets, "remove-env-secret", r.envSecrets, func(u *argonv1.SecretRef) []string {
			return []string{u.GetVariable()}
		}),
		cliflag.RemoveKeys(s.GetServerLabels(), "remove-on-label", r.serverLabels),
	)
}

// expandPortRanges replaces each range in the values of --unpublish with its host ports.
func expandPortRanges(values []string) (list []string) {
	for _, value := range values {
		ports, _ := workload.ParsePorts([]string{value}) // An invalid value is reported when it matches no port.
		if len(ports) < 2 {
			list = append(list, value)
			continue
		}
		for _, p := range ports {
			list = append(list, portKey(p))
		}
	}
	return list
}

func portKey(p *argonv1.PublishedPort) string {
	if p.GetUdp() {
		return fmt.Sprintf("%d/udp", p.GetClusterPort())
	}
	return fmt.Sprintf("%d/tcp", p.GetClusterPort())
}

func envKey(variable string) string {
	name, _, _ := strings.Cut(variable, "=")
	return name
}

// SecretKey returns the environment variable or file path through which an instance receives a
// secret.
func SecretKey(u *argonv1.SecretRef) string {
	return cmp.Or(u.GetVariable(), path.Clean(cmp.Or(u.GetPath(), appplan.SecretsDir+"/"+u.GetName())))
}

// editApp applies the flags of `app update` to s.
func editApp(cmd *cobra.Command, args []string, flags *appFlags, remove *removeFlags, s *argonv1.AppSpec) error {
	if err := remove.apply(s); err != nil {
		return fmt.Errorf("app %s: %w", args[0], err)
	}
	if err := flags.read(cmd, args, s); err != nil {
		return err
	}
	if len(remove.networks) > 0 && len(s.GetTemplate().GetNetworks()) == 0 {
		return fmt.Errorf("app %s needs at least one network: add another with --network", args[0])
	}
	return nil
}

// AwaitVolumeGrowth waits until an app's volumes have grown to their new sizes. It considers only
// the volumes whose size differs from the one in the "before" list. It returns an error if a resize
// fails. The controller starts these resizes automatically.
func AwaitVolumeGrowth(ctx context.Context, c *client.Client, before []*argonv1.AppVolume, now *argonv1.App) error {
	return resizeVolumes(ctx, c, changedSizes(before, now))
}

// changedSizes returns a resize request for each app volume whose size differs from its entry in
// the "before" list.
func changedSizes(before []*argonv1.AppVolume, now *argonv1.App) []*client.Change {
	var resizes []*client.Change
	for _, v := range now.GetSpec().GetVolumes() {
		resized := slices.ContainsFunc(before, func(old *argonv1.AppVolume) bool {
			return old.GetName() == v.GetName() && old.GetSizeBytes() != v.GetSizeBytes()
		})
		if !resized || v.GetSizeBytes() == 0 {
			continue
		}
		for _, m := range now.GetStatus().GetInstances() {
			name := appplan.VolumeName(v, m.GetStatus().GetInstanceOf().GetNumber())
			if slices.Contains(m.GetStatus().GetVolumeNames(), name) {
				resizes = append(resizes, &client.Change{Name: name, Spec: &argonv1.VolumeSpec{SizeBytes: v.GetSizeBytes()}})
			}
		}
	}
	return resizes
}

// failedResizes returns a resize request for each volume that failed to grow online to the size
// given by --volume. This lets the user retry a resize by repeating the command. Without these
// requests, the repeated command would report success, because the app's spec already has the new
// size.
func failedResizes(volumeFlags []string, now *argonv1.App) []*client.Change {
	var resizes []*client.Change
	volumes, _ := workload.ParseAppVolumes(volumeFlags) // the update has already parsed them
	for _, v := range volumes {
		for _, m := range now.GetStatus().GetInstances() {
			name := appplan.VolumeName(v, m.GetStatus().GetInstanceOf().GetNumber())
			failed := slices.ContainsFunc(m.GetStatus().GetDiskSizes(), func(d *argonv1.DiskSize) bool {
				return d.GetVolumeId() == name && d.GetError() != "" && d.GetSizeBytes() == v.GetSizeBytes()
			})
			if failed {
				resizes = append(resizes, &client.Change{Name: name, Spec: &argonv1.VolumeSpec{SizeBytes: v.GetSizeBytes()}})
			}
		}
	}
	return resizes
}

// resizeVolumes grows volumes one after the other, and stops at the first failure.
func resizeVolumes(ctx context.Context, c *client.Client, resizes []*client.Change) error {
	for _, req := range resizes {
		if _, err := client.Set[*argonv1.Volume](ctx, c, req); err != nil {
			return err
		}
	}
	return nil
}

// capabilityNames returns Linux capabilities in the API's spelling, sorted and without duplicates.
func capabilityNames(given []string) (names []string) {
	for _, name := range given {
		names = append(names, runopts.CapabilityName(name))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
