package serverstatus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	// reportEvery is how often a server looks at what it has and uses, and
	// reportAtLeast how often it tells even when little has changed.
	reportEvery   = 5 * time.Second
	reportAtLeast = 10 * time.Minute
	// busyDiffers is by how many hundredths processors have to be busier to tell.
	busyDiffers = 15
)

// Reporter keeps a server's own record true about what the server has. All fields
// are required.
type Reporter struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View   *catalog.View
	Events *catalog.EventQueue
	// Observe is what there is to tell now, in a record of which only that is filled in
	// (see report).
	Observe func() (*argonv1.Server, error)
	// PortsChanged and RoomChanged have something when it is to be told at once.
	PortsChanged, RoomChanged <-chan struct{}
	Log                       *slog.Logger
}

// Run reports until ctx ends.
func (r *Reporter) Run(ctx context.Context) error {
	tick := time.NewTicker(reportEvery)
	defer tick.Stop()
	var told time.Time
	for {
		if err := r.tell(ctx, time.Since(told)); err == nil {
			told = time.Now()
		} else if ctx.Err() == nil && !errors.Is(err, catalog.ErrUnchanged) {
			r.Log.Warn("what this server uses was not recorded", "err", err)
		}
		select {
		case <-tick.C:
		case <-r.PortsChanged:
		case <-r.RoomChanged:
		case <-ctx.Done():
			return nil
		}
	}
}

// tell returns catalog.ErrUnchanged when there is nothing to tell. untold is how long ago it last did.
func (r *Reporter) tell(ctx context.Context, untold time.Duration) error {
	now, err := r.Observe()
	if err != nil {
		return err
	}
	st := r.View.State()
	known := st.Servers.Get(r.ServerID)
	if known == nil || untold < record.ReportPause(st.Servers.Len()) && !factsDiffer(known, now) ||
		!reportDiffers(known, now) && (untold < reportAtLeast || proto.Equal(known.GetUsed(), now.GetUsed())) {
		return catalog.ErrUnchanged
	}
	ctx, cancel := context.WithTimeout(ctx, reportEvery)
	defer cancel()
	was := ""
	_, err = r.Store.Servers.Update(ctx, r.ServerID, func(s *argonv1.Server) error {
		was = s.GetDirectoryProblem()
		report(s, now)
		return nil
	})
	if err != nil {
		return fmt.Errorf("write this server's record: %w", err)
	}
	if e := roomEvent(known, was, now.GetDirectoryProblem()); e != nil {
		r.Events.Put(e)
	}
	return nil
}

// report writes into a server's record what was observed.
func report(s, now *argonv1.Server) {
	s.Capacity, s.Used, s.Version = now.GetCapacity(), now.GetUsed(), now.GetVersion()
	s.Containment, s.Confinement, s.NoOutboundReason = now.GetContainment(), now.GetConfinement(), now.GetNoOutboundReason()
	s.ClosedPorts, s.DirectoryProblem = now.GetClosedPorts(), now.GetDirectoryProblem()
	s.Capabilities, s.Bridges = now.GetCapabilities(), now.GetBridges()
	s.Nics, s.Encryption = now.GetNics(), now.GetEncryption()
	s.HostAddresses = now.GetHostAddresses()
	s.BusyPercent = now.GetBusyPercent()
	s.CpuLevel, s.CpuName = now.GetCpuLevel(), now.GetCpuName()
}

// reportDiffers reports whether a record is wrong: by more than a little where it says
// how much there is and is used, and at all in everything else.
func reportDiffers(known, now *argonv1.Server) bool {
	if known.GetCapacity() == nil || resourcesDiffer(now.GetCapacity(), known.GetCapacity(), now.GetCapacity()) ||
		resourcesDiffer(now.GetCapacity(), known.GetUsed(), now.GetUsed()) ||
		max(known.GetBusyPercent(), now.GetBusyPercent())-min(known.GetBusyPercent(), now.GetBusyPercent()) > busyDiffers {
		return true
	}
	return factsDiffer(known, now)
}

// factsDiffer reports whether a record is wrong in anything but how much there is and is used.
func factsDiffer(known, now *argonv1.Server) bool {
	next := proto.CloneOf(known)
	report(next, now)
	next.Capacity, next.Used, next.BusyPercent = known.GetCapacity(), known.GetUsed(), known.GetBusyPercent()
	return !proto.Equal(known, next)
}

// resourcesDiffer reports whether something has changed by more than a part of what
// there is: a hundredth of the disk, by which replicas are placed, and a tenth of the
// memory, which always changes a little and decides nothing.
func resourcesDiffer(capacity, a, b *argonv1.Resources) bool {
	differ := func(most, a, b uint64) bool { return max(a, b)-min(a, b) > most }
	return differ(capacity.GetMemoryBytes()/10, a.GetMemoryBytes(), b.GetMemoryBytes()) ||
		differ(capacity.GetDiskBytes()/100, a.GetDiskBytes(), b.GetDiskBytes()) ||
		a.GetCpus() != b.GetCpus() || a.GetLargestFileBytes() != b.GetLargestFileBytes()
}

// roomEvent tells of a directory that is full, or has room again; nil: neither.
func roomEvent(s *argonv1.Server, was, is string) *argonv1.Event {
	e := &argonv1.Event{Kind: "server", SubjectId: s.GetMeta().GetId(), SubjectName: s.GetMeta().GetName()}
	switch {
	case was == "" && is != "":
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_ERROR, "directory-full"
		e.Message = is + ": the catalog there lives on what was kept for it; free some space"
	case was != "" && is == "":
		e.Severity, e.Reason, e.Message = argonv1.Severity_SEVERITY_INFO, "directory-roomy", "its file system has room again"
	default:
		return nil
	}
	return e
}
