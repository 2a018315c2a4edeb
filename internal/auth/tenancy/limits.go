package tenancy

import (
	"fmt"
	"strconv"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// limit is an amount that the members of a project cannot exceed, with or without a quota.
type limit struct {
	what    string
	most    uint64
	measure func(*catalog.State) uint64
	format  func(uint64) string
}

// Some of the leader's work grows with the product of two of these amounts, and it delays every project (invariant C1).
var limits = []limit{
	{"published ports", MaxPublishedPorts, publishedPorts, formatCount},
	{"apps", 2048, func(st *catalog.State) uint64 { return countRecords(&st.Apps) }, formatCount},
	{"volumes", 16384, volumeCount, formatCount},
	// Each replica keeps three files open for each snapshot.
	{"snapshots", 16384, snapshotCount, formatCount},
	// Each of these mounts is matched against the project's volumes.
	{"mounts with " + appplan.InstancePlaceholder, 256, perInstanceMounts, formatCount},
	// All rules that name an instance are rewritten in the transaction that creates or deletes it.
	{"firewall rules", 512 << 10, ruleBytes, humanize.IBytes},
	// One project must not fill the catalog.
	{"definitions", 64 << 20, DefinitionBytes, humanize.IBytes},
}

// CheckLimits returns an error if a change of the selected project from st to next increases an amount beyond its fixed
// limit. The cost is linear in the size of the project.
func CheckLimits(st, next *catalog.State) error {
	for _, l := range limits {
		if n := l.measure(next); n > l.most && n > l.measure(st) {
			return fmt.Errorf("too many %s: %s (limit %s, which only a cluster admin may exceed)", l.what, l.format(n), l.format(l.most))
		}
	}
	return nil
}

func formatCount(n uint64) string { return strconv.FormatUint(n, 10) }

func countRecords[R any](records *catalog.Records[R]) uint64 {
	return sumRecords(records, func(R) int { return 1 })
}

// volumeCount includes the volumes that the controller has yet to create for apps.
func volumeCount(st *catalog.State) uint64 {
	return countRecords(&st.Volumes) + sumRecords(&st.Apps, func(app *catalogv1.App) (n int) {
		instances, _ := instanceCounts(st, app.GetSpec())
		for range reservations(st, app, instances) {
			n++
		}
		return n
	})
}

// snapshotCount omits temporary snapshots, so that a project at the limit can still be backed up.
func snapshotCount(st *catalog.State) uint64 {
	return sumRecords(&st.Volumes, func(v *catalogv1.Volume) (n int) {
		for _, s := range v.GetSnapshots() {
			if s.GetTemporaryFor() == nil {
				n++
			}
		}
		return n
	})
}

func perInstanceMounts(st *catalog.State) uint64 {
	return sumRecords(&st.Apps, func(app *catalogv1.App) (n int) {
		for _, mount := range app.GetSpec().GetVolumes() {
			if appplan.PerInstance(mount) {
				n++
			}
		}
		return n
	})
}

func ruleBytes(st *catalog.State) uint64 {
	return sumRecords(&st.Firewall, func(r *catalogv1.FirewallRule) int { return recordBytes(r, r.GetSpec()) })
}
