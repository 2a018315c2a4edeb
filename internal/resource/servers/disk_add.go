package servers

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file adds a disk to a server and adopts the replicas that are already on the disk. To adopt
// a replica is to list it in its volume's catalog record. The server that has the disk only
// inspects and attaches the disk. The server that received the request decides which replicas to
// adopt, because that server has the whole catalog.

// AddDisk adds a disk to a server. It returns once the catalog lists the disk and the replicas
// found on it. If the call is interrupted after the disk was attached, repeating the call records
// the remaining replicas.
func (s Service) AddDisk(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	if err := checkClass(req.GetClass()); err != nil {
		return nil, err
	}
	if req.GetServer() == "" {
		return nil, resource.Invalidf("a server is required: name the server that has the disk")
	}
	remote, err := s.Env.RemoteServer(ctx, req.GetServer())
	if err != nil {
		return nil, err
	}
	switch {
	case (req.GetAttachOnly() || req.GetKeyId() != "") && !resource.IsForwarded(ctx):
		return nil, resource.Invalidf("attach_only and key_id are reserved for calls between servers")
	case req.GetStore() != "":
		return stores.Service{Env: s.Env}.AddDisk(ctx, req)
	case !req.GetAttachOnly():
		return addDisk(ctx, s.Env, remote, req)
	}
	return attachDisk(ctx, s.Env, remote, req)
}

// addDisk inspects and attaches a disk, and records the disk's existing replicas in the catalog.
// The disk belongs to the given remote server, or to this server if remote is nil.
func addDisk(ctx context.Context, env *resource.Env, remote *argonv1.Server, m *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	serverID := cmp.Or(remote.GetMeta().GetId(), env.ServerID)
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	step, disk, err := inspectDisk(ctx, env, st, remote, m)
	if err != nil {
		return nil, err
	}
	lines, err := previewAdoption(env, st, serverID, disk)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: %s: %w", subject(m.GetServer()), m.GetPath(), err)
	}
	if m.GetDryRun() {
		disk.Adoptions, disk.Hints = resource.Texts(lines), resource.Actionable(lines...)
		return disk, nil
	}
	if v := luks.Volume(step.GetKeyId()); v != "" { // The key must be durable before it protects any data.
		if err := (encryptedDisk{env, serverID, v}).storeKey(ctx, luks.Key(step.GetRecoveryKey())); err != nil {
			return nil, err
		}
	}
	step.DryRun = false
	if disk, err = attachDisk(ctx, env, remote, step); err != nil {
		return nil, err
	}
	if disk.GetFormats() {
		disk.RecoveryKey = step.GetRecoveryKey()
	}
	if lines, err = adoptReplicas(ctx, env, serverID, disk); err != nil {
		return nil, fmt.Errorf("disk %s is attached, "+
			"but not all of its replicas are adopted (reassigned to this server); repeat the command: %w",
			disk.GetDisk(), err)
	}
	disk.Adoptions, disk.Hints = resource.Texts(lines), resource.Actionable(lines...)
	return disk, nil
}

// inspectDisk describes a disk, and returns the request for its server. That request has the key of an encrypted disk.
func inspectDisk(
	ctx context.Context, env *resource.Env, st *catalog.State, remote *argonv1.Server, m *argonv1.AddDiskRequest,
) (step *argonv1.AddDiskRequest, disk *argonv1.AddDiskResponse, err error) {
	step = &argonv1.AddDiskRequest{
		Server: m.GetServer(), Path: m.GetPath(), Class: m.GetClass(), Encrypt: m.GetEncrypt(), AttachOnly: true, DryRun: true,
	}
	disk, err = attachDisk(ctx, env, remote, step)
	switch {
	case err != nil:
	case disk.GetKeyId() != "":
		d := encryptedDisk{env, cmp.Or(remote.GetMeta().GetId(), env.ServerID), luks.Volume(disk.GetKeyId())}
		var key luks.Key
		if key, err = d.keyForAdoption(ctx, st, m.GetRecoveryKey()); err == nil {
			step.KeyId, step.RecoveryKey = disk.GetKeyId(), string(key)
			disk, err = attachDisk(ctx, env, remote, step)
		}
	case m.GetRecoveryKey() != "":
		err = resource.Invalidf("%s is not a disk that Argon has encrypted, so a recovery key does not apply", m.GetPath())
	case m.GetEncrypt():
		step.KeyId, step.RecoveryKey = string(luks.NewVolume()), string(luks.NewKey())
		err = resource.CheckEncryptionSupported(st)
	}
	return step, disk, err
}

// attachDisk inspects a disk and, unless the request is a dry run, attaches it.
func attachDisk(
	ctx context.Context, env *resource.Env, remote *argonv1.Server, m *argonv1.AddDiskRequest,
) (*argonv1.AddDiskResponse, error) {
	if remote != nil {
		servers, err := env.Peers.Servers(remote.GetMeta().GetId())
		if err != nil {
			return nil, err
		}
		return servers.AddDisk(ctx, m)
	}
	own, is := env.View.State().Servers.Get(env.ServerID), subject(m.GetServer())
	if own.GetWitness() || record.LacksRole(own, record.RoleStore) {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s does not have the store role, which is required to store volumes", is).
			Suggest(resource.RemedyWith(resource.ActionUpdate, "server", is.Name, "roles"))
	}
	res, err := env.Disks.Add(ctx, m, own.GetDisks())
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: %s: %w", is, m.GetPath(), err)
	}
	if m.GetDryRun() || res.GetAttached() {
		return res, nil
	}
	missing := record.Disk(own, res.GetDisk()).GetProblem()
	_, err = env.Await(ctx, func(st *catalog.State) bool {
		d := record.Disk(st.Servers.Get(env.ServerID), res.GetDisk())
		return d != nil && (record.DiskHealthy(d) || d.GetProblem() != missing)
	})
	return res, err
}

// previewAdoption describes which of a disk's existing replicas would be adopted, that is, recorded
// in their volumes. It returns an error if the disk must not be attached.
func previewAdoption(
	env *resource.Env, st *catalog.State, serverID string, disk *argonv1.AddDiskResponse,
) (lines []*argonv1.Hint, err error) {
	a := adoption{st: st, serverID: serverID, disk: disk.GetDisk(), parts: env}
	if err := a.checkOwner(disk); err != nil {
		return nil, err
	}
	changes := false
	for _, found := range disk.GetReplicas() {
		line, changed, err := a.plan(found)
		if err != nil {
			return nil, err
		}
		lines, changes = append(lines, line), changes || len(changed) > 0
	}
	if disk.GetAttached() && !changes {
		return nil, fmt.Errorf("already in use as disk %s: specify another device or a separate file system", disk.GetDisk())
	}
	return lines, nil
}

// adoptReplicas adds each replica that was found on an attached disk to its volume's catalog
// record. It uses a separate transaction for each replica.
func adoptReplicas(
	ctx context.Context, env *resource.Env, serverID string, disk *argonv1.AddDiskResponse,
) (lines []*argonv1.Hint, err error) {
	for _, found := range disk.GetReplicas() {
		var line *argonv1.Hint
		var changed []catalog.Record
		err := env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
			line, changed, err = adoption{st: st, serverID: serverID, disk: disk.GetDisk(), parts: env}.plan(found)
			for _, r := range changed {
				txn.Put(r)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		if lines = append(lines, line); len(changed) > 0 {
			meta := env.View.State().Volumes.Get(found.GetVolumeId()).GetMeta()
			env.RecordEvent(resource.WithProject(ctx, record.ProjectName(meta.GetProject())),
				argonv1.Severity_SEVERITY_INFO, "volume", found.GetVolumeId(), meta.GetName(), "replica-adopted",
				line.GetText())
		}
	}
	return lines, nil
}

// adoption plans how the replicas found on a newly added disk are recorded in their volumes. It has
// no side effects.
type adoption struct {
	st             *catalog.State
	parts          *resource.Env
	serverID, disk string
}

// confined reports whether the disk's server is confined, and therefore untrusted. Such a server
// could lie about the disk's contents to gain access to other volumes. Its report therefore never
// changes a catalog record.
func (a adoption) confined() bool { return record.Confined(a.st.Servers.Get(a.serverID)) }

// checkOwner returns an error if another server still uses the disk, or if a confined server is
// adding a disk that holds another server's replicas.
func (a adoption) checkOwner(disk *argonv1.AddDiskResponse) error {
	label := disk.GetLabel()
	if label == nil || label.GetServerId() == a.serverID {
		return nil
	}
	if a.confined() && len(disk.GetReplicas()) > 0 && !disk.GetAttached() {
		return fmt.Errorf("the disk holds another server's replicas, "+
			"and server %s never votes and is not trusted to adopt them: add the disk to a server that may vote",
			resource.ServerName(a.st, a.serverID))
	}
	owner := a.st.Servers.Get(label.GetServerId())
	for _, d := range owner.GetDisks() {
		if d.GetId() == label.GetId() && record.DiskHealthy(d) && placement.Alive(a.st, label.GetServerId()) {
			return fmt.Errorf("server %s still uses it as disk %s: disconnect it there, or stop that server",
				owner.GetMeta().GetName(), d.GetName())
		}
	}
	return nil
}

// plan decides how to adopt one replica found on the disk. It returns a one-line message for the
// operator and the records that must change.
func (a adoption) plan(found *argonv1.FoundReplica) (line *argonv1.Hint, changed []catalog.Record, err error) {
	old := a.st.Volumes.Get(found.GetVolumeId())
	if old == nil || old.GetRemoving() || !driver.Of(old).DataDisks {
		return record.Hintf("volume ID %.40q is not in the catalog: its replica is left untouched on the disk",
			found.GetVolumeId()), nil, nil
	}
	v, name := proto.CloneOf(old), old.GetMeta().GetName()
	outcome, err := mirror.Adopt(v, mirror.Candidate{
		FoundReplica: found, ServerID: a.serverID, Disk: a.disk,
		Reachable: func(r *argonv1.Replica) bool { return a.reachable(old, r) },
	}, a.parts.Now())
	if err != nil {
		return nil, nil, fmt.Errorf("replica %d of volume %s: %w", found.GetReplicaId(), name, err)
	}
	prefix := fmt.Sprintf("volume %s: replica %d ", name, found.GetReplicaId())
	switch {
	case proto.Equal(old, v):
	case a.confined():
		return record.Hint(prefix + "stays as recorded, because a server that never votes cannot adopt replicas"), nil, nil
	default:
		changed = append(changed, v)
	}
	line = record.PrefixHint(prefix, describeAdoption(outcome, name, resource.ServerName(a.st, a.serverID)))
	if i := a.st.Images.Get(v.GetBase().GetImageId()); i != nil && len(changed) > 0 && record.ReadsBase(v, a.serverID) &&
		!slices.ContainsFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool { return c.GetServerId() == a.serverID }) {
		i = proto.CloneOf(i)
		i.Copies = append(i.Copies, &argonv1.ImageCopy{ServerId: a.serverID})
		changed = append(changed, i)
		line.Text += fmt.Sprintf("; it is readable once image %s has been copied to this server", record.QualifiedName(i))
	}
	return line, changed, nil
}

// reachable reports whether a recorded replica exists on a working disk of a live server.
func (a adoption) reachable(v *catalogv1.Volume, r *argonv1.Replica) bool {
	id := r.GetServerId()
	measured := a.st.Usage.Get(id) == nil || placement.ReplicaUsage(a.st, v, r) != nil
	return placement.Alive(a.st, id) && !record.Unreadable(a.st.Servers.Get(id), r) && measured
}

func describeAdoption(outcome mirror.Adoption, volume, server string) *argonv1.Hint {
	switch outcome {
	case mirror.AlreadyRecorded:
		return record.Hint("is recorded on this disk")
	case mirror.AdoptedInSync:
		return record.Hint("is adopted, and is in sync")
	case mirror.AdoptedOutOfSync:
		return record.Hint("is adopted as out of sync; it is resynced, or removed if the volume has enough replicas")
	case mirror.NeedsPromotion:
		return record.Hint("is newer than the catalog; the volume is not served until a replica is chosen",
			resource.RemedyWith(resource.ActionChooseReplica, "volume", volume, server))
	case mirror.Deferred:
		return record.Hint("will be compared with the other replicas, because the volume's record is being rebuilt")
	case mirror.Diverged:
		return record.Hint("is newer than the catalog, but the volume has other in-sync replicas; it is left untouched on the disk",
			resource.RemedyWith(resource.ActionChooseReplica, "volume", volume, server))
	}
	return record.Hint("has been superseded; it is left untouched on the disk")
}
