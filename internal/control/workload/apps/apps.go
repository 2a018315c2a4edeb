// Package apps has what sets programs apart from machines: which copies there should be
// of one, and what each of them is.
//
// What lives here: plain functions on the catalog's records. What must not: I/O, clocks, and
// what is the same for copies and machines: their place and their life there (workload), and
// the servers that they need (machines).
package apps

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Place is for one copy.
type Place struct {
	// Number is from 1 on.
	Number uint32
	// ServerID is the only server that it may run on; empty: any.
	ServerID string
}

// Places are those of all copies that there should be, in the order of their numbers. Of a
// program that is everywhere, a server's copy keeps its number, and gets back the one whose
// volumes are there.
func Places(st *catalog.State, g *argonv1.App) []Place {
	if !g.GetSpec().GetEverywhere() {
		list := make([]Place, max(g.GetSpec().GetInstances(), g.GetSpec().GetJob().GetTasks()))
		for i := range list {
			list[i].Number = uint32(i + 1)
		}
		return list
	}
	at, taken := map[string]uint32{}, map[uint32]bool{0: true}
	for m := range st.CopiesOf(g.GetMeta().GetId()) {
		at[m.GetInstanceOf().GetServerId()], taken[m.GetInstanceOf().GetNumber()] = m.GetInstanceOf().GetNumber(), true
	}
	var list []Place
	free := uint32(0)
	for id, s := range st.Servers.All() {
		if !record.Runs(s) || !Suits(g, s) {
			continue
		}
		n := at[id]
		if n == 0 {
			for taken[free] {
				free++
			}
			for n = free; taken[n] || ofAnother(st, g, n, id); {
				n++
			}
			taken[n] = true
		}
		list = append(list, Place{Number: n, ServerID: id})
	}
	slices.SortFunc(list, func(a, b Place) int { return cmp.Compare(a.Number, b.Number) })
	return list
}

// ofAnother reports whether a copy of this number would need a volume that lies on another server.
func ofAnother(st *catalog.State, g *argonv1.App, number uint32, serverID string) bool {
	return slices.ContainsFunc(g.GetSpec().GetVolumes(), func(v *argonv1.AppVolume) bool {
		home := driver.Home(catalog.Named(&st.Volumes, VolumeName(v, number)))
		return home != "" && home != serverID
	})
}

// Suits reports whether a program's copies may run on a server, as far as its zone and labels
// say.
func Suits(g *argonv1.App, s *argonv1.Server) bool {
	if zone := g.GetSpec().GetZone(); zone != "" && !record.InZone(s, zone) {
		return false
	}
	for key, value := range g.GetSpec().GetServerLabels() {
		if has, ok := s.GetMeta().GetLabels()[key]; !ok || has != value {
			return false
		}
	}
	return true
}

// Name is what a copy is called, among machines, too: its network knows it by that. All copies
// together are called as their program is.
func Name(g *argonv1.App, number uint32) string {
	if g.GetSpec().GetSingleton() {
		return g.GetMeta().GetName()
	}
	return fmt.Sprintf("%s-%d", g.GetMeta().GetName(), number)
}

// VolumeName is what a volume of a program's copy is called.
func VolumeName(v *argonv1.AppVolume, number uint32) string {
	return own(v.GetName(), number)
}

// SecretsDir is the default directory of a copy's secret files.
const SecretsDir = "/run/secrets"

// NewVolumeBytes is how large a volume is made that nobody gave a size.
const NewVolumeBytes = 10 << 30

// NewVolume is the volume that is made for a copy, without an id and replicas.
func NewVolume(want *argonv1.AppVolume, number uint32) *argonv1.Volume {
	v := &argonv1.Volume{
		Meta:      &argonv1.Meta{Name: VolumeName(want, number)},
		SizeBytes: cmp.Or(want.GetSizeBytes(), NewVolumeBytes), DesiredReplicas: cmp.Or(want.GetReplicas(), 2), NextReplicaId: 1,
		Storage: proto.CloneOf(want.GetStorage()),
	}
	if want.GetLocal() {
		v.Store, v.DesiredReplicas = argonv1.VolumeStore_VOLUME_STORE_LOCAL, 1
	}
	return v
}

// own is a text of a program's, as one copy has it.
func own(text string, number uint32) string {
	return strings.ReplaceAll(text, "{instance}", strconv.FormatUint(uint64(number), 10))
}

// Become makes a copy what its program is now. It keeps its addresses in the networks that it
// stays in. Its volumes must be there. The error says in one line what is not to be had.
func Become(st *catalog.State, g *argonv1.App, m *argonv1.Machine) error {
	had, number := m.GetSpec().GetNetworks(), m.GetInstanceOf().GetNumber()
	m.Spec = proto.CloneOf(g.GetSpec().GetTemplate())
	for _, list := range [][]string{m.Spec.Container.GetCommand(), m.Spec.Container.GetArguments(), m.Spec.Container.GetEnvironment()} {
		for i := range list {
			list[i] = own(list[i], number)
		}
	}
	m.Meta.Labels = g.GetMeta().GetLabels()
	m.InstanceOf.Revision = g.GetRevision()
	for _, n := range m.GetSpec().GetNetworks() {
		i := slices.IndexFunc(had, func(h *argonv1.NetworkInterface) bool { return h.GetNetworkId() == n.GetNetworkId() })
		if i >= 0 && len(n.GetAddresses()) == 0 {
			n.Addresses = had[i].GetAddresses()
		}
	}
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), had)
	for _, n := range m.GetSpec().GetNetworks() {
		if err := join(st, m, n); err != nil {
			return err
		}
	}
	m.Spec.VolumeIds, m.Spec.Container.Mounts = nil, nil
	for _, v := range g.GetSpec().GetVolumes() {
		name := VolumeName(v, number)
		volume := catalog.Named(&st.Volumes, name)
		if volume == nil {
			return fmt.Errorf("volume %s does not exist", name)
		}
		for user := range st.MachinesOf(volume.GetMeta().GetId()) {
			if user.GetMeta().GetId() != m.GetMeta().GetId() {
				return fmt.Errorf("volume %s belongs to %s", name, user.GetMeta().GetName())
			}
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, volume.GetMeta().GetId())
		m.Spec.Container.Mounts = append(m.Spec.Container.Mounts, MountOf(v))
	}
	return nil
}

// MountOf is where a volume is mounted, and how.
func MountOf(v *argonv1.AppVolume) *argonv1.Mount {
	return &argonv1.Mount{Path: v.GetPath(), ReadOnly: v.GetReadOnly(), FileSystem: v.GetFileSystem()}
}

// join gives a copy's interface an address of each of its network's subnets that it has none of.
func join(st *catalog.State, m *argonv1.Machine, i *argonv1.NetworkInterface) error {
	n := st.Networks.Get(i.GetNetworkId())
	if n == nil {
		return fmt.Errorf("network %s does not exist", i.GetNetworkId())
	}
	for _, p := range record.Subnets(n) {
		if slices.ContainsFunc(i.GetAddresses(), func(text string) bool {
			a, err := netip.ParseAddr(text)
			return err == nil && p.Contains(a)
		}) {
			continue
		}
		a, err := machines.FreeAddress(st, n, p, m.GetMeta().GetId())
		if err != nil {
			return fmt.Errorf("network %s has no address left for it: %w", n.GetMeta().GetName(), err)
		}
		i.Addresses = append(slices.Clone(i.GetAddresses()), a.String())
	}
	return nil
}

// Account is whose messages a program's copies hear: its own, or those that it shares.
func Account(app string, c *argonv1.Container) string { return cmp.Or(c.GetMessagingGroup(), app) }

// Accounts are those of all programs, also of copies that become others just now.
func Accounts(st *catalog.State) (list []string) {
	for g := range st.Apps.Values() {
		specs := []*argonv1.AppSpec{g.GetSpec()}
		if n := len(g.GetHistory()); g.GetUpdating() && n > 0 {
			specs = append(specs, g.GetHistory()[n-1].GetSpec())
		}
		for _, s := range specs {
			list = append(list, Account(g.GetMeta().GetName(), s.GetTemplate().GetContainer()))
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// Settled is how long a copy has to be well before the next one is replaced, or moved.
const Settled = 3 * time.Second

// Spare is how many of so many copies of a program may stand still at the same time.
func Spare(g *argonv1.App, copies int) int {
	if least := int(g.GetSpec().GetMinAvailable()); least > 0 {
		return max(1, copies-least)
	}
	return max(1, copies/10)
}

// Hears reports whether a copy can become another while it runs: all that differs is what secrets
// in files say, and there is a signal to tell it.
func Hears(is, next *argonv1.MachineSpec) bool {
	if next.GetContainer().GetReloadSignal() == "" {
		return false
	}
	is, next = proto.CloneOf(is), proto.CloneOf(next)
	for _, s := range []*argonv1.MachineSpec{is, next} {
		for _, use := range s.GetContainer().GetSecrets() {
			if use.GetVariable() == "" {
				use.Version = 0
			}
		}
	}
	return Same(is, next)
}

// Same reports whether a copy can become another without noticing: all that differs is for the leader.
func Same(is, next *argonv1.MachineSpec) bool {
	is = proto.CloneOf(is)
	is.Rebalance, is.Priority = next.GetRebalance(), next.GetPriority()
	return proto.Equal(is, next)
}

// Alike reports whether copies of two specs are the same: then none has to be replaced by
// another.
func Alike(a, b *argonv1.AppSpec) bool {
	a, b = proto.CloneOf(a), proto.CloneOf(b)
	for _, s := range []*argonv1.AppSpec{a, b} {
		s.Instances, s.Everywhere, s.AllowMessaging = 0, false, nil
		s.Zone, s.ServerLabels, s.MinAvailable = "", nil, 0
		s.UpdateDeadline, s.OnUpdateFailure = nil, argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED
		for _, v := range s.GetVolumes() {
			v.SizeBytes, v.Replicas = 0, 0 // both change while the volume is mounted
		}
	}
	return proto.Equal(a, b)
}
