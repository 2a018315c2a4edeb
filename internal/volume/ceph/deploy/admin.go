package deploy

import (
	"context"
	"slices"
	"strconv"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Location is a server's position in the CRUSH hierarchy. Bucket names must be unique across types.
type Location struct{ Zone, Host string }

// LocationOf returns the location of a server. A server without a zone is a zone of its own.
func LocationOf(server, zone string) Location {
	if zone == "" {
		return Location{Zone: "unzoned-" + server, Host: "server-" + server}
	}
	return Location{Zone: "zone-" + zone, Host: "server-" + server}
}

func (l Location) parents() []string { return []string{"root=default", "zone=" + l.Zone} }

// Layout describes how a cluster distributes data.
type Layout struct {
	Replicas uint32
	// FailureDomain is the type of CRUSH bucket that holds at most one replica: "host" or "zone".
	FailureDomain string
	// Bulk gives the data pools their full number of placement groups from the start. Otherwise the
	// number grows with the data.
	Bulk bool
}

func (l Layout) rule() string { return "argon-" + l.FailureDomain }

// Admin changes the configuration of a deployed cluster.
type Admin struct{ *cephcli.Client }

// Do runs ceph commands in order, and stops at the first failure.
func (a Admin) Do(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if _, err := a.Run(ctx, "ceph", args...); err != nil {
			return err
		}
	}
	return nil
}

func (l Layout) createRule() []string {
	return []string{"osd", "crush", "rule", "create-replicated", l.rule(), "default", l.FailureDomain}
}

func (l Layout) createPool(name string, bulk bool) []string {
	const groups = "8"
	args := []string{
		"osd", "pool", "create", name, groups, groups, "replicated", l.rule(), "--size", strconv.Itoa(int(l.Replicas)),
		"--pg-num-min", groups,
	}
	if bulk {
		return append(args, "--bulk")
	}
	return args
}

// CreatePools creates the RBD pool and the file system.
func (a Admin) CreatePools(ctx context.Context, l Layout) error {
	return a.Do(ctx,
		l.createRule(),
		l.createPool(Pool, l.Bulk), l.createPool(dataPool, l.Bulk), l.createPool(metadataPool, false),
		[]string{"osd", "pool", "application", "enable", Pool, "rbd"},
		[]string{"fs", "new", FileSystem, metadataPool, dataPool},
		[]string{"fs", "set", FileSystem, "standby_count_wanted", "0"}, // A store with one monitor has no standby.
	)
}

// Serving reports whether all placement groups, a manager and a metadata server are active.
func (a Admin) Serving(ctx context.Context) (bool, error) {
	var status struct {
		Mgrmap struct{ Available bool }
		Fsmap  struct {
			Ranks []struct{ Status string } `json:"by_rank"`
		}
		Pgmap struct {
			Pools    int     `json:"num_pools"`
			Unknown  float64 `json:"unknown_pgs_ratio"`
			Inactive float64 `json:"inactive_pgs_ratio"`
		}
	}
	if err := a.JSON(ctx, &status, "ceph", "status"); err != nil {
		return false, err
	}
	groups, ranks := status.Pgmap, status.Fsmap.Ranks
	return status.Mgrmap.Available && groups.Pools >= 3 && groups.Unknown+groups.Inactive == 0 &&
		len(ranks) > 0 && ranks[0].Status == "up:active", nil
}

// managedPools lists the pools that follow the layout. The last two belong to the managers of Ceph 16
// and Ceph 18.
var managedPools = []string{Pool, dataPool, metadataPool, "device_health_metrics", ".mgr"}

// SetLayout changes the size and the CRUSH rule of the pools that differ from the layout. Ceph derives
// min_size from the size: 2 for three replicas, and otherwise 1.
func (a Admin) SetLayout(ctx context.Context, l Layout) error {
	var rule struct {
		ID int `json:"rule_id"`
	}
	var pools []struct {
		Name string `json:"pool_name"`
		Rule int    `json:"crush_rule"`
		Size uint32
	}
	if err := a.Do(ctx, l.createRule()); err != nil {
		return err
	}
	if err := a.JSON(ctx, &rule, "ceph", "osd", "crush", "rule", "dump", l.rule()); err != nil {
		return err
	}
	err := a.Batch(ctx, // The defaults apply to the pools that a manager or an administrator creates later.
		[]string{"config", "set", "global", "osd_pool_default_size", strconv.Itoa(int(l.Replicas))},
		[]string{"config", "set", "global", "osd_pool_default_crush_rule", strconv.Itoa(rule.ID)})
	if err != nil {
		return err
	}
	if err := a.JSON(ctx, &pools, "ceph", "osd", "pool", "ls", "detail"); err != nil {
		return err
	}
	var commands [][]string
	for _, p := range pools {
		if !slices.Contains(managedPools, p.Name) {
			continue
		}
		if p.Rule != rule.ID {
			commands = append(commands, []string{"osd", "pool", "set", p.Name, "crush_rule", l.rule()})
		}
		if p.Size != l.Replicas {
			commands = append(commands, []string{
				"osd", "pool", "set", p.Name, "size", strconv.Itoa(int(l.Replicas)), "--yes-i-really-mean-it",
			})
		}
	}
	return a.Do(ctx, commands...)
}
