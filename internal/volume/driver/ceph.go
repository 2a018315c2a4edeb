package driver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// cephStore is the driver of volumes that are RBD images. Ceph places, repairs and scrubs the data,
// so the driver only tracks the images and passes on the store's health.
type cephStore struct{}

// Capabilities implements Driver.
func (cephStore) Capabilities() Capabilities {
	return Capabilities{Snapshots: true, Clones: true, MasksErrors: true}
}

// Description implements Driver.
func (cephStore) Description() Description {
	return Description{Name: "ceph", Summary: "Ceph RBD", Limits: "Ceph itself places, replicates and scrubs"}
}

// Place implements Driver.
func (cephStore) Place(v *catalogv1.Volume, _ func() ([]string, error), now time.Time) error {
	v.DesiredReplicas = 0
	addImage(v, v.GetStoreName(), now).BaseImageId = v.GetBase().GetImageId()
	return nil
}

// addImage requests an RBD image. The time keeps its name unique after the catalog was restored from
// a backup, when the counter repeats.
func addImage(v *catalogv1.Volume, store string, now time.Time) *argonv1.RbdImage {
	name := fmt.Sprintf("argon-%s-%d-%x", strings.ToLower(v.GetMeta().GetId()), v.GetNextReplicaId(), now.Unix())
	i := &argonv1.RbdImage{Name: name, Store: store, State: record.RBDCreating}
	v.NextReplicaId++
	v.RbdImages = append(v.RbdImages, i)
	return i
}

// Settled implements Driver.
func (cephStore) Settled(p Pass, v *catalogv1.Volume) bool {
	return v.GetMove() == nil && len(v.GetReplicas()) == 0 && len(v.GetRbdImages()) == 1 &&
		record.RBDReady(record.RBDImage(v)) && p.canMaintain(v.GetMaintenanceServerId())
}

// PlanPlacement implements Driver.
func (cephStore) PlanPlacement(p Pass, v *catalogv1.Volume) []*argonv1.Event {
	p.planMove(v)
	p.dropOrphanReplicas(v)
	p.planImages(v)
	return nil
}

// planImages chooses the server that creates and deletes a volume's RBD images. It also forgets the
// unwanted images of a store that was removed by force.
func (p Pass) planImages(v *catalogv1.Volume) {
	v.RbdImages = slices.DeleteFunc(v.RbdImages, func(i *argonv1.RbdImage) bool {
		return i.GetState() == record.RBDRemoving && catalog.Named(&p.State.Stores, i.GetStore()) == nil
	})
	if len(v.GetRbdImages()) == 0 {
		v.MaintenanceServerId = ""
		return
	}
	v.MaintenanceServerId = p.chooseMaintenanceServer(v)
	if v.GetMaintenanceServerId() == "" ||
		slices.ContainsFunc(v.GetRbdImages(), func(i *argonv1.RbdImage) bool { return !record.RBDReady(i) }) {
		p.Wait()
	}
}

// chooseMaintenanceServer keeps the current server if it can, except that a clone of an image is
// created by a server that has the image's file.
func (p Pass) chooseMaintenanceServer(v *catalogv1.Volume) string {
	var preferred []string
	if i := record.RBDImage(v); i.GetState() == record.RBDCreating && i.GetBaseImageId() != "" {
		preferred = lineage.BaseServers(p.State, v)
	}
	for _, id := range slices.Concat(preferred, []string{v.GetMaintenanceServerId(), v.GetAttachment().GetServerId()},
		record.ReplicaServers(v)) {
		if p.canMaintain(id) {
			return id
		}
	}
	for id := range p.State.Servers.All() {
		if p.canMaintain(id) {
			return id
		}
	}
	return ""
}

func (p Pass) canMaintain(serverID string) bool {
	s := p.State.Servers.Get(serverID)
	return alive(p.State, serverID) && HasClient(s) && !s.GetWitness()
}

// PlanSnapshots implements Driver.
func (cephStore) PlanSnapshots(p Pass, v *catalogv1.Volume) []*argonv1.Event {
	return p.dropRemovedSnapshots(v)
}

// PlanRemoval implements Driver.
func (cephStore) PlanRemoval(p Pass, v *catalogv1.Volume) (done bool) { return p.planRemoval(v) }

// MaintenanceServer implements Driver.
func (cephStore) MaintenanceServer(_ *catalog.State, v *catalogv1.Volume) string {
	return v.GetMaintenanceServerId()
}

// Health implements Driver.
func (cephStore) Health(st *catalog.State, v *catalogv1.Volume) (argonv1.VolumeHealth, *argonv1.Hint) {
	store := catalog.Named(&st.Stores, v.GetStoreName())
	status := store.GetStatus()
	detail := record.Hintf("store %s is %s: %s", v.GetStoreName(), record.FormatEnum(status.GetHealth()), status.GetDetail())
	var advice *argonv1.Hint
	if problem := ImageProblem(v); problem != "" {
		advice = record.Hint(problem)
	}
	switch {
	case v.GetRemoving():
		return beingRemoved, advice
	case store == nil:
		return unavailable, record.Hintf("store %s no longer exists", v.GetStoreName())
	case !record.RBDReady(record.RBDImage(v)):
		return beingCreated, cmp.Or(advice, record.Hint("being created in store "+v.GetStoreName()))
	case v.GetRecovery() != nil:
		return unavailable, cmp.Or(advice, recoveryAdvice(v))
	case status.GetFull():
		return degraded, record.Hint(record.StoreFull(v.GetStoreName()))
	case status.GetHealth() == argonv1.StoreHealth_STORE_HEALTH_UNAVAILABLE:
		return unavailable, detail
	case status.GetHealth() != argonv1.StoreHealth_STORE_HEALTH_DEGRADED:
	case status.GetRedundancyReduced(), status.GetInconsistentGroups() > 0: // Other warnings concern only the store.
		return degraded, detail
	}
	return healthy, advice
}

// ImageProblem returns why the work on one of a volume's RBD images is failing, or "" if it is not.
func ImageProblem(v *catalogv1.Volume) (problem string) {
	for _, i := range v.GetRbdImages() {
		problem = cmp.Or(problem, i.GetProblem())
	}
	return problem
}

// Warnings implements Driver.
func (cephStore) Warnings(_ *catalog.State, v *catalogv1.Volume) []*argonv1.Hint {
	return imageWarnings(v)
}

// imageWarnings warns about failing work on a volume's RBD images, and about a move that is held up.
func imageWarnings(v *catalogv1.Volume) []*argonv1.Hint {
	if problem := ImageProblem(v); problem != "" {
		return []*argonv1.Hint{record.Hintf("volume %s: %s", v.GetMeta().GetName(), problem)}
	}
	if m := v.GetMove(); m.GetProblem() != "" {
		return []*argonv1.Hint{
			record.Hintf("volume %s: the move to store %s is delayed: %s",
				v.GetMeta().GetName(), m.GetStore(), m.GetProblem()),
		}
	}
	return nil
}

// Created implements Driver.
func (cephStore) Created(_ *catalog.State, v *catalogv1.Volume) bool {
	i := record.RBDImage(v)
	return i.GetState() != record.RBDCreating || i.GetProblem() != ""
}

// CreationWarnings implements Driver.
func (s cephStore) CreationWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	if why := s.StartBlocker(st, v); why != "" {
		return []string{why}
	}
	return nil
}

// Unavailable implements Driver. It ignores the store's health, which lags behind Ceph and would delay a
// failover. An attachment waits for Ceph itself.
func (cephStore) Unavailable(_ *catalog.State, v *catalogv1.Volume) string {
	switch i := record.RBDImage(v); {
	case v.GetRemoving():
		return "is being removed"
	case record.RBDReady(i) && v.GetRecovery() != nil:
		return record.AwaitsRecovery
	case record.RBDReady(i):
		return ""
	case i.GetProblem() != "":
		return "has not been created yet: " + i.GetProblem()
	}
	return "is still being created"
}

// StartBlocker implements Driver.
func (s cephStore) StartBlocker(st *catalog.State, v *catalogv1.Volume) string {
	if why := s.Unavailable(st, v); why != "" {
		return "volume " + v.GetMeta().GetName() + " " + why
	}
	return ""
}

// AttachBlocker implements Driver.
func (s cephStore) AttachBlocker(st *catalog.State, v *catalogv1.Volume, serverID string) string {
	if err := CheckClient(st, v, serverID); err != nil {
		return err.Error()
	}
	return s.StartBlocker(st, v)
}

// UnknownClient replaces the recorded address of an image's client when the record may be outdated.
// Every client that has the image open or locked is then fenced.
const UnknownClient = "unknown"
