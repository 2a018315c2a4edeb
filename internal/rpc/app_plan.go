package rpc

import (
	"cmp"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file says what a program may be, and fills in what was left open.

const (
	maxCopies       = 10_000
	copyMemory      = 256 * mib
	leastCopyMemory = 4 * mib
	copyStopTimeout = 10 * time.Second
)

// planApp completes what a program is to be, and refuses what can't be had.
func planApp(st *catalog.State, g *argonv1.App) error {
	if g.Spec == nil {
		g.Spec = &argonv1.AppSpec{}
	}
	if g.Spec.Template == nil {
		g.Spec.Template = &argonv1.MachineSpec{}
	}
	if g.Spec.Template.Container == nil {
		g.Spec.Template.Container = &argonv1.Container{}
	}
	for _, step := range []func(*catalog.State, *argonv1.App) error{rejectMachineSettings, checkUpdatePolicy, appBus, checkJoinConsent, checkGroupMembers, appImage, appCopies, appNetworks, appVolumes, appContainer, appSecrets, appFits} {
		if err := step(st, g); err != nil {
			return ofApp(g, err)
		}
	}
	return nil
}

// ofApp has an error speak of the program, where it would of a machine.
func ofApp(g *argonv1.App, err error) error {
	var coded *connect.Error
	if !errors.As(err, &coded) {
		return err
	}
	name := g.GetMeta().GetName()
	return restated(coded, strings.Replace(coded.Message(), "machine "+name, "program "+name, 1))
}

func appImage(st *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), resource{"app", g.GetMeta().GetName()}
	if c.GetBus() {
		return nil
	}
	if c.GetImageId() == "" {
		return invalid("%s: give the image that it runs", is)
	}
	i, ok := byName(&st.Images, c.GetImageId())
	if !ok {
		i = st.Images.Get(c.GetImageId())
	}
	switch {
	case i == nil:
		return notFound("image", c.GetImageId())
	case i.GetRemoving():
		return failure(reasonBeingRemoved, "%s: image %s is being removed", is, i.GetMeta().GetName())
	case i.GetSourceFormat() != string(image.App):
		return failure(reasonUnsuitable, "%s: image %s is one of a disk, for machines: import one of a program", is, i.GetMeta().GetName())
	}
	c.ImageId = i.GetMeta().GetId()
	return nil
}

func appCopies(_ *catalog.State, g *argonv1.App) error {
	s, name := g.GetSpec(), g.GetMeta().GetName()
	c := s.GetTemplate()
	c.MemoryBytes = cmp.Or(c.GetMemoryBytes(), copyMemory)
	if c.GetStopTimeout().AsDuration() == 0 {
		c.StopTimeout = durationpb.New(copyStopTimeout)
	}
	switch stop := c.GetStopTimeout().AsDuration(); {
	case s.GetEverywhere() && (s.GetInstances() > 0 || s.GetSingleton()):
		return invalid("program %s: it is either on all servers, or has so many copies", name)
	case s.GetSingleton() && s.GetInstances() > 1:
		return invalid("program %s: there is never more than one copy of it", name)
	case s.GetMinAvailable() > 0 && !s.GetEverywhere() && s.GetMinAvailable() >= s.GetInstances():
		return invalid("program %s: of %d copies %d have to run all the time: then none can ever be replaced", name, s.GetInstances(), s.GetMinAvailable())
	case s.GetInstances() > maxCopies:
		return invalid("program %s: %d copies: at most %d", name, s.GetInstances(), maxCopies)
	case c.GetMemoryBytes()%mib != 0 || c.GetMemoryBytes() < leastCopyMemory || c.GetMemoryBytes() > maxMemory:
		return invalid("program %s: %s of memory for a copy: give %s to %s, in whole MiB", name, humanize.IBytes(c.GetMemoryBytes()), humanize.IBytes(leastCopyMemory), humanize.IBytes(maxMemory))
	case c.GetCpus() > maxCPUs:
		return invalid("program %s: %d CPUs for a copy: at most %d", name, c.GetCpus(), maxCPUs)
	case c.GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED && !known(c.GetRebalance()):
		return invalid("program %s: %d is no way to move", name, c.GetRebalance())
	case c.GetPriority() != argonv1.Priority_PRIORITY_UNSPECIFIED && !known(c.GetPriority()):
		return invalid("program %s: %d is no priority", name, c.GetPriority())
	case stop < minStopTimeout || stop > maxStopTimeout:
		return invalid("program %s: a stop timeout of %v: give %v to %v", name, stop, minStopTimeout, maxStopTimeout)
	}
	if err := cmp.Or(checkZone(s.GetZone()), checkJob(g)); err != nil {
		return err
	}
	return checkLimits(name, maxCPUs, c.GetLimits())
}

func checkJob(g *argonv1.App) error {
	j, name := g.GetSpec().GetJob(), g.GetMeta().GetName()
	if j == nil {
		return nil
	}
	limit := j.GetTimeLimit().AsDuration()
	switch s := g.GetSpec(); {
	case s.GetInstances() > 0 || s.GetSingleton() || s.GetEverywhere():
		return invalid("program %s: a job has tasks, and no number of copies", name)
	case j.GetTasks() == 0 || j.GetTasks() > maxCopies:
		return invalid("program %s: %d tasks: give 1 to %d", name, j.GetTasks(), maxCopies)
	case limit < 0 || limit%time.Second != 0:
		return invalid("program %s: a time of %v for a task: give whole seconds", name, limit)
	case j.GetSchedule() == "" && j.GetTimeZone() != "":
		return invalid("program %s: a time zone without a time to begin at", name)
	}
	if j.GetSchedule() != "" {
		if err := apps.CheckTime(j.GetSchedule(), j.GetTimeZone()); err != nil {
			return invalid("program %s: %w", name, err)
		}
	}
	return nil
}

func appNetworks(st *catalog.State, g *argonv1.App) error {
	c, name := g.GetSpec().GetTemplate(), g.GetMeta().GetName()
	is := resource{"app", name}
	if c.GetContainer().GetBus() {
		return nil // it has its socket
	}
	if len(c.GetNetworks()) == 0 {
		c.Networks = usualInterfaces(st, 1)
	}
	if err := cmp.Or(checkNetworks(name, c.GetNetworks()), checkPorts(name, c.GetPorts()), freePorts(st, name, c.GetPorts())); err != nil {
		return err
	}
	for i, n := range c.GetNetworks() {
		n.NetworkId = networkID(st, n.GetNetworkId())
		in := st.Networks.Get(n.GetNetworkId())
		switch {
		case n.GetNetworkId() == "":
			return failure(reasonUnsuitable, "%s: its copies have to be in a network: make one with `argon network create %s`", is, record.DefaultNetwork)
		case in == nil:
			return notFound("network", n.GetNetworkId())
		case len(record.Subnets(in)) == 0:
			return failure(reasonUnsuitable, "%s: network %s gives no addresses: copies can be in one that does (see `argon network create --range`)", is, in.GetMeta().GetName())
		case (len(n.GetAddresses()) > 0 || n.GetMac() != "") && !(g.GetSpec().GetSingleton() || g.GetSpec().GetInstances() == 1):
			return invalid("%s: each of its copies has an address of its own: leave that open", is)
		case i == 0 && in.GetSpec().GetBridged() != nil && len(c.GetPorts()) > 0:
			return invalid("%s: its ports can't be published: its copies have addresses of their own in network %s", is, in.GetMeta().GetName())
		}
	}
	return nil
}

func appVolumes(st *catalog.State, g *argonv1.App) error {
	s, is := g.GetSpec(), resource{"app", g.GetMeta().GetName()}
	if err := checkMounted(is, s.GetVolumes()); err != nil {
		return err
	}
	for _, v := range s.GetVolumes() {
		own := strings.Contains(v.GetName(), "{instance}")
		if !own && (s.GetEverywhere() || s.GetInstances() > 1 || s.GetJob().GetTasks() > 1) {
			return invalid("%s: a volume is for one copy: call it %s-{instance}, and each gets one", is, v.GetName())
		}
		if old, ok := byName(&st.Volumes, apps.VolumeName(v, 1)); ok {
			user := userOf(st, old)
			if user != nil && user.GetInstanceOf().GetAppId() != g.GetMeta().GetId() {
				return failure(reasonInUse, "%s: volume %s belongs to %s: choose another", is, old.GetMeta().GetName(), owner(user))
			}
		} else if err := setStorage(st, apps.NewVolume(v, 1), v.GetStorage()); err != nil {
			return err
		}
	}
	return checkTrustedVolumes(st, g)
}

// checkMounted refuses volumes that no program could have mounted, and cleans their paths.
func checkMounted(is resource, volumes []*argonv1.AppVolume) error {
	seen := map[string]bool{}
	if len(volumes) > maxDisks {
		return invalid("%s: %d volumes: at most %d", is, len(volumes), maxDisks)
	}
	for _, v := range volumes {
		if err := checkName("volume", apps.VolumeName(v, 1)); err != nil {
			return err
		}
		switch at := path.Clean(v.GetPath()); {
		case !path.IsAbs(at) || at == "/":
			return invalid("%s: volume %s at %q: give the path of a directory in it, such as /data", is, v.GetName(), v.GetPath())
		case strings.Contains(at, ":"):
			return invalid("%s: volume %s: mount path %q contains a colon: remove options such as :ro and :rw, and set readOnly for a read-only mount", is, v.GetName(), v.GetPath())
		case seen[v.GetName()]:
			return invalid("%s: volume %s is given twice", is, v.GetName())
		case seen[at]:
			return invalid("%s: volume %s: mount path %s is given twice: choose another path, or unmount the other volume with --remove-volume %[3]s", is, v.GetName(), at)
		case v.GetSizeBytes()%mib != 0 || v.GetSizeBytes() > volume.MaxSize:
			return invalid("%s: volume %s: a size of %d bytes: give whole MiB, at most %s", is, v.GetName(), v.GetSizeBytes(), humanize.IBytes(volume.MaxSize))
		case v.GetReplicas() > maxReplicas || v.GetLocal() && v.GetReplicas() > 1:
			return invalid("%s: volume %s: %d replicas: give 1, 2 or 3; a local one has none", is, v.GetName(), v.GetReplicas())
		case !slices.Contains([]string{"", "ext4", "xfs"}, v.GetFileSystem()):
			return invalid("%s: volume %s: file system %q: ext4 and xfs are there", is, v.GetName(), v.GetFileSystem())
		default:
			seen[at], seen[v.GetName()], v.Path = true, true, at
		}
	}
	return nil
}

func appContainer(_ *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), resource{"app", g.GetMeta().GetName()}
	if err := cmp.Or(checkSurroundings(is, c), checkContainerLimits(is, c)); err != nil {
		return err
	}
	if h := c.GetHealth(); h != nil {
		ways := 0
		for _, given := range []bool{h.GetHttpPath() != "", h.GetHttpPath() == "" && h.GetPort() != 0, len(h.GetCommand()) > 0} {
			if given {
				ways++
			}
		}
		if every := h.GetInterval().AsDuration(); ways != 1 || h.GetPort() > 65535 || h.GetHttpPath() != "" && h.GetPort() == 0 || every < 0 || every > time.Hour {
			return invalid("%s: its health is asked by HTTP, at a port, or by a command: give one, and at most an hour between", is)
		}
	}
	return nil
}

// checkSurroundings refuses an environment and a directory that no program could have.
func checkSurroundings(is resource, c *argonv1.Container) error {
	for _, e := range c.GetEnvironment() {
		if name, _, ok := strings.Cut(e, "="); !ok || name == "" || strings.Contains(e, "\x00") {
			return invalid("%s: environment %.30q: write it NAME=VALUE", is, e)
		}
	}
	if c.GetWorkDir() != "" && !path.IsAbs(c.GetWorkDir()) {
		return invalid("%s: working directory %q: give a path from / on", is, c.GetWorkDir())
	}
	return nil
}

// appFits refuses a program of which no server could run a copy now.
func appFits(st *catalog.State, g *argonv1.App) error {
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || len(apps.Places(st, g)) == 0 && !g.GetSpec().GetEverywhere() {
		return nil
	}
	is := resource{"app", g.GetMeta().GetName()}
	if g.GetSpec().GetEverywhere() && len(apps.Places(st, g)) == 0 {
		return failure(reasonNoRoom, "%s: no server has the zone and the labels that it needs", is)
	}
	next := st.Clone()
	next.Apps.Put(g.GetMeta().GetId(), g)
	one := &argonv1.Machine{Meta: &argonv1.Meta{Id: "new"}, Kind: record.KindContainer, Spec: g.GetSpec().GetTemplate(), InstanceOf: &argonv1.InstanceOf{AppId: g.GetMeta().GetId()}}
	if slices.ContainsFunc(slices.Collect(st.CopiesOf(g.GetMeta().GetId())), record.Well) {
		return nil // it has its place
	}
	if _, err := machines.Place(placement.NewLedger(next), one); err != nil {
		return failure(reasonNoRoom, "%s: %w", is, err)
	}
	return nil
}
