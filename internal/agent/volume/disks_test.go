package volume

import (
	"errors"
	"log/slog"
	"strconv"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
)

// endingAttachment is an attachment that has ended, but whose goroutines have not exited yet.
type endingAttachment struct{ Attachment }

func (endingAttachment) Done() <-chan struct{} { return nil }

func (endingAttachment) Ready() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (endingAttachment) Status() *argonv1.PrimaryStatus {
	return &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED}
}

// No guest may start on an attachment that is ready only because it is ending. Such an attachment
// may never have sealed a replica.
func TestEndingAttachmentIsNotReady(t *testing.T) {
	rc := &Reconciler{volumes: map[string]*volume{"v": {attached: demand{use: forMachine, machineID: "m"}, attachment: endingAttachment{}}}}
	p := rc.BeginPass(&reconcile.Plan{State: &catalog.State{}})
	defer p.End()
	if got := p.DiskState("v", "m"); got.WaitReason == "" {
		t.Errorf("disk is ready: %+v", got)
	}
}

func TestGatewaysOfIdleVolumesAreLimited(t *testing.T) {
	plan, rc := reconcile.NewRunner(reconcile.Env{}).NewPlan(), &Reconciler{volumes: map[string]*volume{}}
	plan.State = catalog.NewState()
	plan.State.Stores.Put("ceph", &catalogv1.Store{})
	inCeph := func(id, project string) *catalogv1.Volume {
		return &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Project: project}, RbdImages: []*argonv1.RbdImage{{}}}
	}
	for i := range maxGateways - 1 {
		id := strconv.Itoa(i)
		plan.State.Volumes.Put(id, inCeph(id, "busy"))
		rc.volumes[id] = &volume{attached: demand{use: forMaintenance}}
	}
	p := rc.BeginPass(plan)
	defer p.End()
	p.countGateways()
	last, excess := p.admitMaintenance(inCeph("last", "busy")), p.admitMaintenance(inCeph("excess", "busy"))
	if other := p.admitMaintenance(inCeph("other", "quiet")); !last || excess || !other {
		t.Errorf("admitted the last volume: %t; one more: %t; another project's: %t", last, excess, other)
	}
}

// failedAttachment is an attachment that has ended with an error.
type failedAttachment struct{ Attachment }

func (failedAttachment) Err() error { return errors.New("the disk failed") }
func (failedAttachment) Abandon()   {}

// The Runner pauses after a job that returns an error.
func TestOnlyBackgroundWorkPausesAfterAFailure(t *testing.T) {
	rc := &Reconciler{Env: reconcile.Env{Log: slog.New(slog.DiscardHandler)}}
	for _, used := range []demand{{use: forMaintenance}, {use: forMachine}, {use: forConnection}} {
		local := &volume{attached: used, attachment: failedAttachment{}}
		if err := rc.drop("v", local); (err != nil) != (used.use == forMaintenance) || local.attachment != nil {
			t.Errorf("%v: got %v, and attachment %v", used, err, local.attachment)
		}
	}
}
