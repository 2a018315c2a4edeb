package workload

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

var noon = time.Date(2025, 1, 1, 12, 0, 0, 0, time.UTC)

func TestNext(t *testing.T) {
	on := func(change ...func(*catalogv1.Assignment)) *catalogv1.Assignment {
		a := &catalogv1.Assignment{ServerId: "a", Epoch: 3}
		for _, c := range change {
			c(a)
		}
		return a
	}
	nowhere := &catalogv1.Assignment{Epoch: 3}
	moveRequested := func(a *catalogv1.Assignment) { RequestMove(a, noon) }
	restarted := func(a *catalogv1.Assignment) { RequestRestart(a, noon) }
	sent := func(a *catalogv1.Assignment) { RequestMigration(a, "i", "b", noon, time.Minute) }
	moved := func(a *catalogv1.Assignment) { RequestMove(a, noon); Assign(a, "b") }
	lost, drained := Server{Lost: true}, Server{Drained: true}
	for name, tt := range map[string]struct {
		w    Workload
		on   Server
		want Step
	}{
		"new":                                   {Workload{Desired: ToRun, Assignment: nowhere, Stopped: true}, Server{}, Schedule},
		"runs":                                  {Workload{Desired: ToRun, Assignment: on(), Arrived: true}, Server{}, Stay},
		"stopped, should run":                   {Workload{Desired: ToRun, Assignment: on(), Stopped: true}, Server{}, Stay},
		"lost":                                  {Workload{Desired: ToRun, Assignment: on(), Arrived: true}, lost, Schedule},
		"lost during migration":                 {Workload{Desired: ToRun, Assignment: on(sent), Arrived: true}, lost, Schedule},
		"drained":                               {Workload{Desired: ToRun, Assignment: on(), Arrived: true}, drained, Leave},
		"drained, migrating":                    {Workload{Desired: ToRun, Assignment: on(sent), Arrived: true}, drained, Stay},
		"move requested, still running":         {Workload{Desired: ToRun, Assignment: on(moveRequested), Arrived: true}, drained, Stay},
		"move requested, stopped":               {Workload{Desired: ToRun, Assignment: on(moveRequested), Stopped: true}, drained, Move},
		"move requested, lost":                  {Workload{Desired: ToRun, Assignment: on(moveRequested), Arrived: true}, lost, Schedule},
		"restart requested, still running":      {Workload{Desired: ToRun, Assignment: on(restarted), Arrived: true}, Server{}, Stay},
		"restart requested, stopped":            {Workload{Desired: ToRun, Assignment: on(restarted), Stopped: true}, Server{}, Schedule},
		"moved, starting":                       {Workload{Desired: ToRun, Assignment: on(moved)}, Server{}, Stay},
		"moved, running":                        {Workload{Desired: ToRun, Assignment: on(moved), Arrived: true}, Server{}, EndMove},
		"moved to a server that is now drained": {Workload{Desired: ToRun, Assignment: on(moved)}, drained, Stay},
		"stop requested, still running":         {Workload{Desired: ToStop, Assignment: on(), Arrived: true}, drained, Stay},
		"stop requested, stopped":               {Workload{Desired: ToStop, Assignment: on(), Stopped: true}, Server{}, Release},
		"stop requested, lost":                  {Workload{Desired: ToStop, Assignment: on(), Arrived: true}, lost, Release},
		"removal requested, still running":      {Workload{Desired: ToRemove, Assignment: on(), Arrived: true}, Server{}, Stay},
		"removal requested, stopped":            {Workload{Desired: ToRemove, Assignment: on(), Stopped: true}, Server{}, Remove},
		"removal requested, lost":               {Workload{Desired: ToRemove, Assignment: on(), Arrived: true}, lost, Remove},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Next(tt.w, tt.on); got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

// A workload's epoch is never reused, because a failed migration may have left a guest with that
// epoch on the destination server.
func TestEpochsOnlyGrow(t *testing.T) {
	a := &catalogv1.Assignment{}
	Assign(a, "a")
	RequestMigration(a, "i", "b", noon, time.Minute)
	sent := a.GetMigration().GetEpoch()
	EndMigration(a, nil, noon, "b was lost")
	if Assign(a, "b"); a.GetEpoch() <= sent || sent <= 1 {
		t.Errorf("epoch %d after a migration with epoch %d", a.GetEpoch(), sent)
	}
}

func TestRequestsAreCleared(t *testing.T) {
	a := &catalogv1.Assignment{ServerId: "a", Epoch: 1}
	RequestRestart(a, noon)
	if Assign(a, "a"); a.GetMove() != nil {
		t.Errorf("restart is still pending after Assign: %v", a)
	}
	RequestMove(a, noon)
	if Assign(a, "b"); a.GetMove().GetFromServerId() != "a" {
		t.Errorf("move lost its source server: %v", a)
	}
	if Unassign(a); a.GetMove() != nil || a.GetServerId() != "" || a.GetLastServerId() != "b" {
		t.Errorf("after Unassign: %v", a)
	}
	if Unassign(a); a.GetLastServerId() != "b" {
		t.Errorf("second Unassign cleared the last server: %v", a)
	}
}

// A failed or canceled migration affects only the drain during which the migration ran. Later
// drains ignore it.
func TestFailedDrainMigration(t *testing.T) {
	drained := &argonv1.Server{Meta: &argonv1.Meta{Id: "a"}, Roles: record.AllRoles(), Drain: &argonv1.Drain{Since: timestamppb.New(noon)}}
	end := func(cancelled bool) *catalogv1.Assignment {
		a := &catalogv1.Assignment{ServerId: "a", Epoch: 1}
		RequestMigration(a, "i", "b", noon, time.Minute)
		a.Migration.Cancel = cancelled
		EndMigration(a, drained, noon.Add(time.Second), "because")
		return a
	}
	if a := end(false); FailedDrainMigration(drained, a) == nil || DrainMigrationCanceled(drained, a) {
		t.Errorf("after a failure: %v", a)
	}
	if a := end(true); !DrainMigrationCanceled(drained, a) {
		t.Errorf("after a cancellation: %v", a)
	}
	again := proto.CloneOf(drained)
	again.Drain.Since = timestamppb.New(noon.Add(time.Hour))
	if a := end(true); FailedDrainMigration(again, a) != nil || DrainMigrationCanceled(again, a) {
		t.Errorf("migration also counts for the next drain: %v", a)
	}
}
