package probe

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// clusterStatus is the output of "ceph status".
type clusterStatus struct {
	Health struct {
		Checks map[string]struct {
			Summary struct{ Message string }
			Muted   bool
		}
	}
	Pgmap struct {
		States []struct {
			Name string `json:"state_name"`
		} `json:"pgs_by_state"`
	}
}

// Health returns a status with a cluster's health, but without usage. If the cluster cannot be
// reached, it returns both an unavailable status and the error.
func Health(ctx context.Context, c *cephcli.Client) (*catalogv1.StoreStatus, error) {
	var cluster clusterStatus
	if err := c.JSON(ctx, &cluster, "ceph", "status"); err != nil {
		return &catalogv1.StoreStatus{Health: cephrecord.StoreUnavailable, Detail: connectionError(c, err).Error()}, err
	}
	return cluster.summarize(), nil
}

func (c clusterStatus) summarize() *catalogv1.StoreStatus {
	status := &catalogv1.StoreStatus{Health: cephrecord.StoreHealthy}
	var messages []string
	for _, code := range slices.Sorted(maps.Keys(c.Health.Checks)) {
		check := c.Health.Checks[code]
		if check.Muted {
			continue
		}
		status.Health = max(status.GetHealth(), cephrecord.StoreDegraded)
		if code == "PG_AVAILABILITY" {
			status.Health = cephrecord.StoreUnavailable
		}
		message, _, _ := strings.Cut(check.Summary.Message, ": ") // Counters follow, which change constantly.
		messages = append(messages, message)
	}
	status.Detail = fieldlimit.Truncate(strings.Join(messages, "; "))
	for _, state := range c.Pgmap.States {
		if !strings.Contains(state.Name, "active") || strings.Contains(state.Name, "degraded") ||
			strings.Contains(state.Name, "undersized") {
			status.RedundancyReduced = true
		}
	}
	return status
}

// Usage sets the used and the available space in status, and whether the RBD pool is full.
func Usage(ctx context.Context, c *cephcli.Client, status *catalogv1.StoreStatus) error {
	var pools []struct {
		Name         string                                 `json:"pool_name"`
		Flags        string                                 `json:"flags_names"`
		Quota        uint64                                 `json:"quota_max_bytes"`
		Applications struct{ CephFS struct{ Data string } } `json:"application_metadata"`
	}
	var df struct {
		Pools []struct {
			Name  string
			Stats struct {
				Stored    uint64
				Available uint64 `json:"max_avail"`
			}
		}
	}
	if err := errors.Join(c.JSON(ctx, &pools, "ceph", "osd", "pool", "ls", "detail"), c.JSON(ctx, &df, "ceph", "df")); err != nil {
		return err
	}
	stored := map[string]uint64{}
	status.UsedBytes, status.AvailableBytes = 0, 0
	for _, p := range df.Pools {
		if stored[p.Name] = p.Stats.Stored; p.Name == c.Pool {
			status.AvailableBytes = p.Stats.Available
		}
	}
	for _, p := range pools {
		if p.Name == c.Pool || c.FileSystem != "" && p.Applications.CephFS.Data == c.FileSystem {
			status.UsedBytes += stored[p.Name]
		}
		if p.Name != c.Pool {
			continue
		}
		// Ceph sets this flag both for a quota and for a full OSD.
		status.Full = slices.Contains(strings.Split(p.Flags, ","), "full")
		if p.Quota > 0 {
			status.AvailableBytes = min(status.GetAvailableBytes(), p.Quota-min(p.Quota, stored[p.Name]))
		}
	}
	return nil
}

// Scrubs sets the results of the RBD pool's deep scrubs in status. It needs an active manager.
func Scrubs(ctx context.Context, c *cephcli.Client, status *catalogv1.StoreStatus) error {
	var list struct {
		Groups []struct {
			State    string
			Scrubbed string `json:"last_deep_scrub_stamp"`
		} `json:"pg_stats"`
	}
	if err := c.JSON(ctx, &list, "ceph", "pg", "ls-by-pool", c.Pool); err != nil || len(list.Groups) == 0 {
		return err
	}
	var times []time.Time
	var inconsistent uint32
	for _, group := range list.Groups {
		at, err := time.Parse("2006-01-02T15:04:05-0700", group.Scrubbed)
		if err != nil {
			return fmt.Errorf("parse scrub time: %w", err)
		}
		if times = append(times, at); strings.Contains(group.State, "inconsistent") {
			inconsistent++
		}
	}
	status.Scrubbed, status.InconsistentGroups = timestamppb.New(slices.MinFunc(times, time.Time.Compare)), inconsistent
	return nil
}
