package machine

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// containerOf returns the spec of a container, or nil for a virtual machine.
func containerOf(st *catalog.State, m *catalogv1.Machine) *hypervisor.Container {
	c := m.GetSpec().GetContainer()
	if !record.IsContainer(m) {
		return nil
	}
	is := &hypervisor.Container{
		ImageID: c.GetImageId(), Command: c.GetCommand(), Arguments: c.GetArguments(), Environment: c.GetEnvironment(),
		User: c.GetUser(), WorkDir: c.GetWorkDir(), ReadOnly: c.GetReadOnly(), Terminal: c.GetTerminal(),
		LayerBytes: int64(c.GetWritableLayerBytes()), PidsLimit: c.GetPidsLimit(), StopSignal: c.GetStopSignal(), Options: runOptionsOf(c),
	}
	is.Health, is.OwnNetworkConfig = healthOf(st, m), c.GetOwnNetworkConfig()
	is.Options.OOMScoreAdj = oomScoreAdj(m, st.Servers.Get(m.GetAssignment().GetServerId()))
	for disk, at := range c.GetMounts() {
		if at.VolumeIndex != nil {
			disk = int(at.GetVolumeIndex())
		} else if c.GetSystem() {
			disk++ // The root volume has no mount.
		}
		is.Mounts = append(is.Mounts, hypervisor.Mount{
			Disk: disk, Path: at.GetPath(), ReadOnly: at.GetReadOnly(), FileSystem: at.GetFileSystem(),
			NoCopy: at.GetNoCopy(), SubPath: at.GetSubPath(),
			Optional: record.IsInstance(m) && appplan.MountsImageVolume(st, m, disk, at.GetPath()),
		})
	}
	return is
}

// oomScoreAdj makes the kernel prefer the instances that reserve less than their limit, and among them the process that
// exceeds its reservation by the most. Kubernetes uses the same formula for burstable pods.
func oomScoreAdj(m *catalogv1.Machine, s *argonv1.Server) int {
	const highest = 1000
	reserved := placement.NeedOf(m).MemoryBytes
	if reserved >= m.GetSpec().GetMemoryBytes() {
		return 0
	}
	return highest - int(highest*reserved/max(s.GetCapacity().GetMemoryBytes(), reserved))
}

// exitCoder is implemented by guests that have an exit code.
type exitCoder interface{ Code() int }

// exitCode returns a guest's exit code, or -1 if it has none.
func exitCode(g *guest) int {
	if e, ok := g.handle.(exitCoder); ok {
		return e.Code()
	}
	return -1
}

// staysStopped reports whether the restart policy of an instance forbids a restart after its guest has exited.
func (rc *Reconciler) staysStopped(m *catalogv1.Machine, g *guest) bool {
	rc.table.mu.Lock()
	restarts := rc.table.machine(m.GetMeta().GetId()).recentCrashes(rc.Now())
	rc.table.mu.Unlock()
	return record.IsInstance(m) && appplan.StaysStopped(m.GetSpec().GetContainer().GetRestart(), exitCode(g), int(restarts))
}

// recordTaskResult records the result of a job's task, or of an instance that stays stopped. It sets its desired state to stopped, so
// that it is not restarted.
func (rc *Reconciler) recordTaskResult(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	end := &argonv1.TaskResult{Code: int32(exitCode(g)), Description: g.handle.ExitReason(), Time: timestamppb.New(rc.Now())}
	epoch := m.GetAssignment().GetEpoch()
	_, err := rc.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		if !reconcile.AssignedAt(m, rc.ServerID, epoch) || !record.ToRunHere(m) {
			return reconcile.ErrStale
		}
		m.InstanceOf.Result, m.Run.Desired = end, argonv1.DesiredState_DESIRED_STATE_STOPPED
		observation{state: stateStopping, reason: end.GetDescription()}.apply(m, rc.ServerID, rc.Now())
		return nil
	})
	if errors.Is(err, reconcile.ErrStale) || errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("save the task result in the catalog: %w", err)
	}
	return nil
}
