package workload

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

var noon = time.Date(2025, 1, 1, 12, 0, 0, 0, time.UTC)

func TestNext(t *testing.T) {
	on := func(change ...func(*argonv1.Assignment)) *argonv1.Assignment {
		a := &argonv1.Assignment{ServerId: "a", Epoch: 3}
		for _, c := range change {
			c(a)
		}
		return a
	}
	nowhere := &argonv1.Assignment{Epoch: 3}
	told := func(a *argonv1.Assignment) { OrderMove(a, noon) }
	restarted := func(a *argonv1.Assignment) { OrderRestart(a, noon) }
	sent := func(a *argonv1.Assignment) { OrderMigration(a, "i", "b", noon, time.Minute) }
	moved := func(a *argonv1.Assignment) { OrderMove(a, noon); Assign(a, "b") }
	lost, drained := Server{Lost: true}, Server{Drained: true}
	for name, tt := range map[string]struct {
		w    Workload
		on   Server
		want Step
	}{
		"new":                                   {Workload{Wanted: ToRun, Assignment: nowhere, AtRest: true}, Server{}, Place},
		"runs":                                  {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, Server{}, Stay},
		"stopped, should run":                   {Workload{Wanted: ToRun, Assignment: on(), AtRest: true}, Server{}, Stay},
		"lost":                                  {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, lost, Place},
		"lost during migration":                 {Workload{Wanted: ToRun, Assignment: on(sent), Arrived: true}, lost, Place},
		"drained":                               {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, drained, Leave},
		"drained, migrating":                    {Workload{Wanted: ToRun, Assignment: on(sent), Arrived: true}, drained, Stay},
		"move requested, still running":         {Workload{Wanted: ToRun, Assignment: on(told), Arrived: true}, drained, Stay},
		"move requested, stopped":               {Workload{Wanted: ToRun, Assignment: on(told), AtRest: true}, drained, Move},
		"move requested, lost":                  {Workload{Wanted: ToRun, Assignment: on(told), Arrived: true}, lost, Place},
		"restart requested, still running":      {Workload{Wanted: ToRun, Assignment: on(restarted), Arrived: true}, Server{}, Stay},
		"restart requested, stopped":            {Workload{Wanted: ToRun, Assignment: on(restarted), AtRest: true}, Server{}, Place},
		"moved, starting":                       {Workload{Wanted: ToRun, Assignment: on(moved)}, Server{}, Stay},
		"moved, running":                        {Workload{Wanted: ToRun, Assignment: on(moved), Arrived: true}, Server{}, EndMove},
		"moved to a server that is now drained": {Workload{Wanted: ToRun, Assignment: on(moved)}, drained, Stay},
		"stop requested, still running":         {Workload{Wanted: ToRest, Assignment: on(), Arrived: true}, drained, Stay},
		"stop requested, stopped":               {Workload{Wanted: ToRest, Assignment: on(), AtRest: true}, Server{}, Release},
		"stop requested, lost":                  {Workload{Wanted: ToRest, Assignment: on(), Arrived: true}, lost, Release},
		"removal requested, still running":      {Workload{Wanted: ToRemove, Assignment: on(), Arrived: true}, Server{}, Stay},
		"removal requested, stopped":            {Workload{Wanted: ToRemove, Assignment: on(), AtRest: true}, Server{}, Remove},
		"removal requested, lost":               {Workload{Wanted: ToRemove, Assignment: on(), Arrived: true}, lost, Remove},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Next(tt.w, tt.on); got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

// An epoch is never reused, because the destination guest of a failed migration may still exist.
func TestEpochsOnlyGrow(t *testing.T) {
	a := &argonv1.Assignment{}
	Assign(a, "a")
	OrderMigration(a, "i", "b", noon, time.Minute)
	sent := a.GetMigration().GetEpoch()
	EndMigration(a, nil, noon, "b was lost")
	if Assign(a, "b"); a.GetEpoch() <= sent || sent <= 1 {
		t.Errorf("epoch %d after a migration with epoch %d", a.GetEpoch(), sent)
	}
}

func TestOrdersEnd(t *testing.T) {
	a := &argonv1.Assignment{ServerId: "a", Epoch: 1}
	OrderRestart(a, noon)
	if Assign(a, "a"); a.GetMove() != nil {
		t.Errorf("restart is still pending after Assign: %v", a)
	}
	OrderMove(a, noon)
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

// A failed or canceled migration counts only for the drain during which it ran.
func TestFailedToLeave(t *testing.T) {
	drained := &argonv1.Server{Meta: &argonv1.Meta{Id: "a"}, Roles: record.AllRoles(), Drain: &argonv1.Drain{Since: timestamppb.New(noon)}}
	end := func(cancelled bool) *argonv1.Assignment {
		a := &argonv1.Assignment{ServerId: "a", Epoch: 1}
		OrderMigration(a, "i", "b", noon, time.Minute)
		a.Migration.Cancel = cancelled
		EndMigration(a, drained, noon.Add(time.Second), "because")
		return a
	}
	if a := end(false); FailedToLeave(drained, a) == nil || ToldToStay(drained, a) {
		t.Errorf("after a failure: %v", a)
	}
	if a := end(true); !ToldToStay(drained, a) {
		t.Errorf("after a cancellation: %v", a)
	}
	again := proto.CloneOf(drained)
	again.Drain.Since = timestamppb.New(noon.Add(time.Hour))
	if a := end(true); FailedToLeave(again, a) != nil || ToldToStay(again, a) {
		t.Errorf("migration also counts for the next drain: %v", a)
	}
}
