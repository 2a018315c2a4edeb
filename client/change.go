package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/api/schema"
)

// Change describes an update of a resource by its differences. Only Name is required.
type Change struct {
	Name, NewName string
	// Revision makes the update fail if a user has changed the resource since that revision.
	Revision int64
	// Spec holds the new values of Fields, which are paths within the spec. If Fields is nil,
	// the populated fields are set.
	Spec   proto.Message
	Fields []string
	// Labels are set after RemoveLabels have been removed.
	Labels             map[string]string
	RemoveLabels       []string
	DeletionProtection *bool
	// Devices applies only to a machine. It may be nil.
	Devices *Devices
}

// WholeSpec returns the value of Change.Fields that replaces the whole spec.
func WholeSpec() []string { return []string{""} }

// maxChangeAttempts bounds how often Set reads a machine again after a concurrent change.
const maxChangeAttempts = 10

// Set makes a change to a resource of the kind R.
func Set[R schema.Object](ctx context.Context, c *Client, change *Change) (*argonv1.UpdateResourceResponse, error) {
	if change.Devices.isEmpty() {
		return c.Resources.UpdateResource(ctx, change.request(schema.KindFor[R]()))
	}
	for attempt := 1; ; attempt++ {
		m, err := Get[*argonv1.Machine](ctx, c, change.Name)
		if err != nil {
			return nil, err
		}
		req := change.request(schema.KindOf(m))
		if err := change.Devices.addTo(req, m); err != nil {
			return nil, err
		}
		req.GetResource().GetMachine().Meta.Revision = cmp.Or(change.Revision, m.GetMeta().GetRevision())
		res, err := c.Resources.UpdateResource(ctx, req)
		if DetailOf(err).GetReason() != argonv1.ErrorReason_ERROR_REASON_CONFLICT || change.Revision != 0 || attempt == maxChangeAttempts {
			return res, err
		}
	}
}

func (c *Change) request(kind string) *argonv1.UpdateResourceRequest {
	r, mask := schema.New(kind), &fieldmaskpb.FieldMask{}
	schema.Fill(r, &argonv1.Meta{Name: c.Name, Revision: c.Revision, Labels: c.Labels}, cmp.Or(c.Spec, schema.Spec(r)))
	fields := c.Fields
	if fields == nil {
		fields = schema.PopulatedPaths(schema.Spec(r).ProtoReflect(), "")
	}
	for _, field := range fields {
		mask.Paths = append(mask.Paths, strings.TrimSuffix(schema.SpecPath+"."+field, "."))
	}
	for _, key := range append(slices.Sorted(maps.Keys(c.Labels)), c.RemoveLabels...) {
		mask.Paths = append(mask.Paths, schema.LabelPath(key))
	}
	if c.DeletionProtection != nil {
		r.GetMeta().DeletionProtection, mask.Paths = *c.DeletionProtection, append(mask.Paths, schema.ProtectionPath)
	}
	if len(mask.GetPaths()) == 0 { // An empty mask would select the populated fields.
		proto.Reset(schema.Spec(r))
	}
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask, NewName: c.NewName}
}

// Devices describes changes to the lists in a machine's spec.
type Devices struct {
	// Attach has the names of volumes. Boot names the volume to move to the front.
	Attach []string
	Boot   string
	// Unpublish and UnpublishUDP have cluster ports.
	Publish                 []*argonv1.PublishedPort
	Unpublish, UnpublishUDP []uint32
	// Leave has the names of networks, or "user" for user-mode networking. A NIC that leaves and joins the same network
	// keeps its position.
	Join  []*argonv1.NetworkInterface
	Leave []string
}

func (d *Devices) isEmpty() bool { return d == nil || len(d.paths()) == 0 }

func (d *Devices) paths() (paths []string) {
	if len(d.Attach) > 0 || d.Boot != "" {
		paths = append(paths, "spec.volume_ids")
	}
	if len(d.Publish)+len(d.Unpublish)+len(d.UnpublishUDP) > 0 {
		paths = append(paths, "spec.ports")
	}
	if len(d.Join)+len(d.Leave) > 0 {
		paths = append(paths, "spec.networks")
	}
	return paths
}

// addTo edits the lists in m, and adds them to a request.
func (d *Devices) addTo(req *argonv1.UpdateResourceRequest, m *argonv1.Machine) error {
	next := req.GetResource().GetMachine()
	for _, name := range append([]string{d.Boot}, d.Attach...) {
		if slices.Contains(next.GetSpec().GetDetach(), name) {
			return refuse(m, argonv1.ErrorReason_ERROR_REASON_INVALID, "volume %s is specified twice", name)
		}
	}
	for _, edit := range []func(*argonv1.Machine) error{d.editDisks, d.editPorts, d.editNetworks} {
		if err := edit(m); err != nil {
			return err
		}
	}
	for _, path := range d.paths() {
		if slices.Contains(req.GetUpdateMask().GetPaths(), path) {
			return refuse(m, argonv1.ErrorReason_ERROR_REASON_INVALID, "specify either all of %s or changes to it, not both", path)
		}
		req.UpdateMask.Paths = append(req.UpdateMask.Paths, path)
		if err := schema.SetField(next.ProtoReflect(), m.ProtoReflect(), path); err != nil {
			return err
		}
	}
	return nil
}

func (d *Devices) editDisks(m *argonv1.Machine) error {
	s, all := m.GetSpec(), m.GetStatus().GetVolumeNames()
	var unlisted []string // The spec describes these in other fields.
	if s.GetImage() != "" {
		unlisted = all[:1]
	}
	if len(s.GetVolumes()) > 0 {
		unlisted = all[:1+len(s.GetVolumes())]
	}
	listed := slices.DeleteFunc(s.VolumeIds, func(name string) bool { return slices.Contains(unlisted, name) })
	s.VolumeIds = slices.Concat(unlisted, listed, d.Attach)
	if d.Boot == "" {
		return nil
	}
	if !slices.Contains(slices.Concat(all, d.Attach), d.Boot) {
		return refuse(m, argonv1.ErrorReason_ERROR_REASON_UNSUITABLE, "volume %s is not attached: attach it too", d.Boot)
	}
	s.VolumeIds = slices.Insert(slices.DeleteFunc(s.VolumeIds, func(name string) bool { return name == d.Boot }), 0, d.Boot)
	return nil
}

func (d *Devices) editPorts(m *argonv1.Machine) error {
	s := m.GetSpec()
	for suffix, ports := range map[string][]uint32{"": d.Unpublish, "/udp": d.UnpublishUDP} {
		for _, port := range ports {
			matches := func(p *argonv1.PublishedPort) bool { return p.GetClusterPort() == port && p.GetUdp() == (suffix != "") }
			if !slices.ContainsFunc(s.GetPorts(), matches) {
				return refuse(m, argonv1.ErrorReason_ERROR_REASON_UNSUITABLE, "port %d%s is not published", port, suffix)
			}
			s.Ports = slices.DeleteFunc(s.Ports, matches)
		}
	}
	s.Ports = append(s.Ports, d.Publish...)
	return nil
}

func (d *Devices) editNetworks(m *argonv1.Machine) error {
	const userMode = "user"
	in := func(network string) func(*argonv1.NetworkInterface) bool {
		return func(n *argonv1.NetworkInterface) bool { return cmp.Or(n.GetNetworkId(), userMode) == network }
	}
	s, joins := m.GetSpec(), slices.Clone(d.Join)
	for _, network := range d.Leave {
		switch i, again := slices.IndexFunc(s.Networks, in(network)), slices.IndexFunc(joins, in(network)); {
		case i < 0:
			return refuse(m, argonv1.ErrorReason_ERROR_REASON_UNSUITABLE, "it is not in network %s", network)
		case again < 0:
			s.Networks = slices.Delete(s.Networks, i, i+1)
		default:
			nic := proto.CloneOf(joins[again])
			if m.GetStatus().GetAssignedServerId() == "" { // A running guest gets a new NIC.
				nic.Mac = cmp.Or(nic.GetMac(), s.Networks[i].GetMac())
			}
			s.Networks[i], joins = nic, slices.Delete(joins, again, again+1)
		}
	}
	for _, n := range joins {
		if !in(userMode)(n) && slices.ContainsFunc(s.Networks, in(n.GetNetworkId())) {
			return refuse(m, argonv1.ErrorReason_ERROR_REASON_EXISTS, "it is already in network %s", n.GetNetworkId())
		}
	}
	s.Networks = append(s.Networks, joins...)
	return nil
}

// refuse returns an error like a server's, so that DetailOf reads it.
func refuse(m *argonv1.Machine, reason argonv1.ErrorReason, format string, args ...any) error {
	name := m.GetMeta().GetName()
	err := connect.NewError(errcode.FromReason(reason), fmt.Errorf("machine %s: %s", name, fmt.Sprintf(format, args...)))
	if detail, failed := connect.NewErrorDetail(&argonv1.ErrorDetail{Reason: reason, Kind: schema.KindOf(m), Name: name}); failed == nil {
		err.AddDetail(detail)
	}
	return err
}
