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
		"new":                              {Workload{Wanted: ToRun, Assignment: nowhere, AtRest: true}, Server{}, Place},
		"runs":                             {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, Server{}, Stay},
		"stopped, and is wanted":           {Workload{Wanted: ToRun, Assignment: on(), AtRest: true}, Server{}, Stay},
		"lost":                             {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, lost, Place},
		"lost while it is sent":            {Workload{Wanted: ToRun, Assignment: on(sent), Arrived: true}, lost, Place},
		"drained":                          {Workload{Wanted: ToRun, Assignment: on(), Arrived: true}, drained, Leave},
		"drained, being sent":              {Workload{Wanted: ToRun, Assignment: on(sent), Arrived: true}, drained, Stay},
		"told to leave, still runs":        {Workload{Wanted: ToRun, Assignment: on(told), Arrived: true}, drained, Stay},
		"told to leave, has stopped":       {Workload{Wanted: ToRun, Assignment: on(told), AtRest: true}, drained, Move},
		"told to leave, lost":              {Workload{Wanted: ToRun, Assignment: on(told), Arrived: true}, lost, Place},
		"to restart, still runs":           {Workload{Wanted: ToRun, Assignment: on(restarted), Arrived: true}, Server{}, Stay},
		"to restart, has stopped":          {Workload{Wanted: ToRun, Assignment: on(restarted), AtRest: true}, Server{}, Place},
		"moved, starts":                    {Workload{Wanted: ToRun, Assignment: on(moved)}, Server{}, Stay},
		"moved, runs":                      {Workload{Wanted: ToRun, Assignment: on(moved), Arrived: true}, Server{}, EndMove},
		"moved to one that is drained now": {Workload{Wanted: ToRun, Assignment: on(moved)}, drained, Stay},
		"to stop, still runs":              {Workload{Wanted: ToRest, Assignment: on(), Arrived: true}, drained, Stay},
		"to stop, has stopped":             {Workload{Wanted: ToRest, Assignment: on(), AtRest: true}, Server{}, Release},
		"to stop, lost":                    {Workload{Wanted: ToRest, Assignment: on(), Arrived: true}, lost, Release},
		"to go, still runs":                {Workload{Wanted: ToRemove, Assignment: on(), Arrived: true}, Server{}, Stay},
		"to go, has stopped":               {Workload{Wanted: ToRemove, Assignment: on(), AtRest: true}, Server{}, Remove},
		"to go, lost":                      {Workload{Wanted: ToRemove, Assignment: on(), Arrived: true}, lost, Remove},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Next(tt.w, tt.on); got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

// No epoch is given away twice: a guest of a migration that came to nothing may still be
// about.
func TestEpochsOnlyGrow(t *testing.T) {
	a := &argonv1.Assignment{}
	Assign(a, "a")
	OrderMigration(a, "i", "b", noon, time.Minute)
	sent := a.GetMigration().GetEpoch()
	EndMigration(a, nil, noon, "b was lost")
	if Assign(a, "b"); a.GetEpoch() <= sent || sent <= 1 {
		t.Errorf("epoch %d after a migration by %d", a.GetEpoch(), sent)
	}
}

func TestOrdersEnd(t *testing.T) {
	a := &argonv1.Assignment{ServerId: "a", Epoch: 1}
	OrderRestart(a, noon)
	if Assign(a, "a"); a.GetMove() != nil {
		t.Errorf("a restart is still ordered after it: %v", a)
	}
	OrderMove(a, noon)
	if Assign(a, "b"); a.GetMove().GetFromServerId() != "a" {
		t.Errorf("nobody knows any more where it came from: %v", a)
	}
	if Unassign(a); a.GetMove() != nil || a.GetServerId() != "" || a.GetLastServerId() != "b" {
		t.Errorf("after it was taken off its server: %v", a)
	}
	if Unassign(a); a.GetLastServerId() != "b" {
		t.Errorf("it forgot where it ran: %v", a)
	}
}

// A migration that failed, or that somebody ended, counts for the drain that it was part of.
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
		t.Errorf("after it failed: %v", a)
	}
	if a := end(true); !ToldToStay(drained, a) {
		t.Errorf("after it was cancelled: %v", a)
	}
	again := proto.CloneOf(drained)
	again.Drain.Since = timestamppb.New(noon.Add(time.Hour))
	if a := end(true); FailedToLeave(again, a) != nil || ToldToStay(again, a) {
		t.Errorf("it counts for the next drain, too: %v", a)
	}
}
