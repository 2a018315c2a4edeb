package serverstatus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	// sampleInterval is how often a server samples its capacity and usage. maxReportDelay is how
	// long a small change may go unreported.
	sampleInterval = 5 * time.Second
	maxReportDelay = 10 * time.Minute
	// busyThreshold is the change in CPU utilization, in percentage points, above which a report is
	// sent.
	busyThreshold = 15
)

// Reporter keeps the observed fields of this server's record up to date. All fields are required.
type Reporter struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View   *catalog.View
	Events *catalog.EventQueue
	// Observe returns a server record that holds the current observations. It sets only the
	// observed fields, which are the fields that this package's report function copies.
	Observe func() (*argonv1.Server, error)
	// These channels trigger an immediate report.
	PortsChanged, SpaceChanged, ProxyChanged, LinkChanged <-chan struct{}
	Peers                                                 Peers
	Log                                                   *slog.Logger

	clockOffset atomic.Int64 // in nanoseconds
}

// Run reports until ctx is done.
func (r *Reporter) Run(ctx context.Context) error {
	var measuring sync.WaitGroup
	defer measuring.Wait()
	measuring.Go(func() { r.compareClocks(ctx) })
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	var lastReport time.Time
	for {
		if err := r.publish(ctx, time.Since(lastReport)); err == nil {
			lastReport = time.Now()
		} else if ctx.Err() == nil && !errors.Is(err, catalog.ErrUnchanged) {
			r.Log.Warn("failed to report server status", "err", err)
		}
		select {
		case <-tick.C:
		case <-r.PortsChanged:
		case <-r.SpaceChanged:
		case <-r.ProxyChanged:
		case <-r.LinkChanged:
		case <-ctx.Done():
			return nil
		}
	}
}

// publish writes the current observations, or returns catalog.ErrUnchanged if no report is needed.
// sinceLast is the time since the last report.
func (r *Reporter) publish(ctx context.Context, sinceLast time.Duration) error {
	now, err := r.Observe()
	if err != nil {
		return err
	}
	if offset := r.clockOffset.Load(); offset != 0 {
		now.ClockOffset = durationpb.New(time.Duration(offset))
	}
	st := r.View.State()
	known := st.Servers.Get(r.ServerID)
	if known == nil || sinceLast < record.ReportPause(st.Servers.Len()) && !factsDiffer(known, now) ||
		!reportDiffers(known, now) && (sinceLast < maxReportDelay || proto.Equal(known.GetUsed(), now.GetUsed())) {
		return catalog.ErrUnchanged
	}
	ctx, cancel := context.WithTimeout(ctx, sampleInterval)
	defer cancel()
	was := ""
	_, err = r.Store.Servers.Update(ctx, r.ServerID, func(s *argonv1.Server) error {
		was = s.GetDirectoryProblem()
		report(s, now)
		return nil
	})
	if err != nil {
		return fmt.Errorf("update server record: %w", err)
	}
	if e := directoryEvent(known, was, now.GetDirectoryProblem()); e != nil {
		r.Events.Put(e)
	}
	return nil
}

// report copies the observed fields into a server's record.
func report(s, now *argonv1.Server) {
	s.Capacity, s.Used, s.Version = now.GetCapacity(), now.GetUsed(), now.GetVersion()
	s.Containment, s.Confinement, s.NoOutboundReason = now.GetContainment(), now.GetConfinement(), now.GetNoOutboundReason()
	s.ClosedPorts, s.DirectoryProblem = now.GetClosedPorts(), now.GetDirectoryProblem()
	s.Capabilities, s.Bridges = now.GetCapabilities(), now.GetBridges()
	s.Nics, s.Encryption = now.GetNics(), now.GetEncryption()
	s.HostAddresses, s.HostRoutes = now.GetHostAddresses(), now.GetHostRoutes()
	s.LinkMtu, s.FirewallConflicts = now.GetLinkMtu(), now.GetFirewallConflicts()
	s.BusyPercent, s.ClockOffset = now.GetBusyPercent(), now.GetClockOffset()
	s.Inventory, s.Proxy = now.GetInventory(), now.GetProxy()
	s.MainNetworkDown, s.DataNetworkDown = now.GetMainNetworkDown(), now.GetDataNetworkDown()
	s.Architecture, s.CpuLevel, s.CpuName = now.GetArchitecture(), now.GetCpuLevel(), now.GetCpuName()
}

// reportDiffers reports whether a server's record is out of date. The record is out of date if
// capacity or usage has changed significantly, or if any other field has changed at all.
func reportDiffers(known, now *argonv1.Server) bool {
	if known.GetCapacity() == nil || resourcesDiffer(now.GetCapacity(), known.GetCapacity(), now.GetCapacity()) ||
		resourcesDiffer(now.GetCapacity(), known.GetUsed(), now.GetUsed()) ||
		max(known.GetBusyPercent(), now.GetBusyPercent())-min(known.GetBusyPercent(), now.GetBusyPercent()) > busyThreshold {
		return true
	}
	return factsDiffer(known, now)
}

// factsDiffer reports whether a server's record is out of date in a field other than capacity and
// usage.
func factsDiffer(known, now *argonv1.Server) bool {
	next := proto.CloneOf(known)
	report(next, now)
	next.Capacity, next.Used, next.BusyPercent = known.GetCapacity(), known.GetUsed(), known.GetBusyPercent()
	return !proto.Equal(known, next)
}

// resourcesDiffer reports whether disk space or memory has changed significantly. The threshold for
// disk space is 1% of capacity, because replica placement depends on it. The threshold for memory
// is 10% of capacity, because memory usage always fluctuates and no decision depends on it.
func resourcesDiffer(capacity, a, b *argonv1.Resources) bool {
	differ := func(most, a, b uint64) bool { return max(a, b)-min(a, b) > most }
	return differ(capacity.GetMemoryBytes()/10, a.GetMemoryBytes(), b.GetMemoryBytes()) ||
		differ(capacity.GetDiskBytes()/100, a.GetDiskBytes(), b.GetDiskBytes()) ||
		a.GetCpus() != b.GetCpus() || a.GetLargestFileBytes() != b.GetLargestFileBytes() || a.GetXenMemoryBytes() != b.GetXenMemoryBytes()
}

// directoryEvent returns the event for a data directory that has filled up or has free space again,
// or nil if neither happened.
func directoryEvent(s *argonv1.Server, was, is string) *argonv1.Event {
	switch {
	case was == "" && is != "":
		return record.ServerEvent(s, argonv1.Severity_SEVERITY_ERROR, "directory-full",
			is+": the catalog is using its reserved space; free some disk space")
	case was != "" && is == "":
		return record.ServerEvent(s, argonv1.Severity_SEVERITY_INFO, "directory-space-recovered",
			"the data directory's file system has free space again")
	}
	return nil
}
