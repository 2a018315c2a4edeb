package mirror

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// adoptionVolume returns a volume in epoch 5. Each entry in the replicas argument is SERVER:in for
// an in-sync replica or SERVER:out for an out-of-sync one. Replica IDs start at 1.
func adoptionVolume(replicas string) *catalogv1.Volume {
	v := &catalogv1.Volume{Epoch: 5, Generation: 9, EqualBefore: 8, Clean: true, NextReplicaId: 4}
	for i, text := range strings.Fields(replicas) {
		server, state, _ := strings.Cut(text, ":")
		r := &argonv1.Replica{Id: uint32(i + 1), ServerId: server, Incarnation: 100, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}
		if state == "out" {
			r.State, r.EqualBefore = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, 7
		}
		v.Replicas = append(v.Replicas, r)
	}
	return v
}

// A replica is found on server "new". Server "up" is reachable, and "down" is not.
func TestAdopt(t *testing.T) {
	for name, c := range map[string]struct {
		before             string
		id                 uint32
		epoch, incarnation uint64
		outcome            Adoption
		after              string // out-of-sync replicas are followed by their equal-before generation
		err                error
	}{
		"the only replica":                     {"down:in", 1, 5, 100, AdoptedInSync, "new:in", nil},
		"restarted, after failed attachments":  {"down:in", 1, 3, 101, AdoptedInSync, "new:in", nil},
		"current, beside another":              {"down:in up:in", 1, 5, 100, AdoptedInSync, "new:in up:in", nil},
		"an earlier epoch, beside another":     {"down:in up:in", 1, 4, 100, AdoptedOutOfSync, "new:out0 up:in", nil},
		"out of sync resumes incrementally":    {"down:out up:in", 1, 4, 100, AdoptedOutOfSync, "new:out7 up:in", nil},
		"out of sync and another incarnation":  {"down:out up:in", 1, 4, 99, AdoptedOutOfSync, "new:out0 up:in", nil},
		"an old copy of an in-sync replica":    {"down:in", 1, 5, 99, Superseded, "down:in", nil},
		"recreated under the same ID":          {"up:in", 1, 2, 1 << 40, Superseded, "up:in", nil},
		"a clone of a disk that is in use":     {"up:in", 1, 5, 100, Superseded, "up:in", ErrDuplicateReplica},
		"dropped from the record":              {"up:in", 3, 2, 7, AdoptedOutOfSync, "up:in new:out0", nil},
		"stale, and nothing else is reachable": {"down:in", 3, 2, 7, AdoptedOutOfSync, "down:in new:out0", nil},
		"a later epoch":                        {"down:in down:in", 1, 8, 100, NeedsPromotion, "new:out0 down:out0", nil},
		"created after the backup":             {"down:in", 4, 5, 7, NeedsPromotion, "down:out0 new:out0", nil},
		"a later epoch displaces nothing":      {"up:in", 4, 8, 7, Diverged, "up:in", nil},
		"an absurd epoch":                      {"down:in", 1, 1 << 63, 100, Superseded, "down:in", nil},
	} {
		t.Run(name, func(t *testing.T) {
			v := adoptionVolume(c.before)
			outcome, err := Adopt(v, Candidate{
				FoundReplica: &argonv1.FoundReplica{ReplicaId: c.id, SealedEpoch: c.epoch, Incarnation: c.incarnation},
				ServerID:     "new", Disk: "d1", Reachable: func(r *argonv1.Replica) bool { return r.GetServerId() == "up" },
			}, time.Time{})
			var after []string
			for _, r := range v.GetReplicas() {
				state := "in"
				if !record.InSync(r) {
					state = fmt.Sprint("out", r.GetEqualBefore())
				}
				after = append(after, r.GetServerId()+":"+state)
			}
			if got := strings.Join(after, " "); outcome != c.outcome || got != c.after || !errors.Is(err, c.err) {
				t.Errorf("got %d, %q, %v; want %d, %q, %v", outcome, got, err, c.outcome, c.after, c.err)
			}
			if skipped := v.GetEpoch() > c.epoch && v.GetGeneration() > 1<<32; skipped != (outcome == NeedsPromotion) || v.GetNextReplicaId() <= c.id {
				t.Errorf("epoch %d, generation %d, next replica ID %d", v.GetEpoch(), v.GetGeneration(), v.GetNextReplicaId())
			}
		})
	}
}

// A restored catalog must not reuse the generations that a promoted replica has already stamped.
func TestPromoteSkipsGenerationsOfLaterEpochs(t *testing.T) {
	promote := func(sealed uint64) uint64 {
		v := adoptionVolume("up:in")
		if err := Promote(v, Member{ID: 1}, sealed, time.Time{}); err != nil {
			t.Fatal(err)
		}
		return v.GetGeneration()
	}
	// The third call to promote simulates restoring the same catalog backup again, long after the
	// promotion in the second call.
	if current, once, twice := promote(5), promote(8), promote(9); current != 10 || once < 1<<32 || twice-once < 1<<32 {
		t.Errorf("generations %d, %d and %d", current, once, twice)
	}
}
