// Package drivertest provides a store driver for tests. Only tests may import it.
package drivertest

import (
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// External is the driver of a store that keeps its data outside the cluster, as Ceph does. Its
// volumes have no replicas.
type External struct {
	// Outage is the reason that the store cannot serve its volumes, or "" if it can.
	Outage string
	// Deleted means that the store has deleted the data of the volumes that are being removed.
	Deleted bool
}

var _ driver.Driver = External{}

func (External) Capabilities() driver.Capabilities { return driver.Capabilities{Snapshots: true} }

func (External) Description() driver.Description { return driver.Description{Name: "remote"} }

func (External) Place(v *catalogv1.Volume, _ func() ([]string, error), _ time.Time) error {
	v.DesiredReplicas = 0
	return nil
}

// Settled reports false, so that tests cover the full planning path.
func (External) Settled(driver.Pass, *catalogv1.Volume) bool { return false }

func (External) PlanPlacement(driver.Pass, *catalogv1.Volume) []*argonv1.Event { return nil }

func (External) PlanSnapshots(driver.Pass, *catalogv1.Volume) []*argonv1.Event { return nil }

func (e External) PlanRemoval(driver.Pass, *catalogv1.Volume) bool { return e.Deleted }

func (External) MaintenanceServer(*catalog.State, *catalogv1.Volume) string { return "" }

func (e External) Health(*catalog.State, *catalogv1.Volume) (argonv1.VolumeHealth, *argonv1.Hint) {
	if e.Outage != "" {
		return argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE, record.Hint(e.Outage)
	}
	return argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY, nil
}

func (External) Warnings(*catalog.State, *catalogv1.Volume) []*argonv1.Hint { return nil }

func (External) Created(*catalog.State, *catalogv1.Volume) bool { return true }

func (External) CreationWarnings(*catalog.State, *catalogv1.Volume) []string { return nil }

func (e External) Unavailable(*catalog.State, *catalogv1.Volume) string { return e.Outage }

func (e External) StartBlocker(*catalog.State, *catalogv1.Volume) string { return e.Outage }

func (e External) AttachBlocker(*catalog.State, *catalogv1.Volume, string) string { return e.Outage }
