package lease

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"pgregory.net/rapid"
)

// A model of etcd's lease is renewed at random times, and is asked for its time to live twice.
func TestOnlyAnExpiredLeaseIsProvenExpired(t *testing.T) {
	proofs := 0
	rapid.Check(t, func(t *rapid.T) {
		ttl := seconds(rapid.Int64Range(1, 5).Draw(t, "ttl"))
		var now time.Time
		expiry := now.Add(time.Duration(rapid.IntRange(0, 9).Draw(t, "left")) * 100 * time.Millisecond)
		wait := func(most int) {
			now = now.Add(time.Duration(rapid.IntRange(0, most).Draw(t, "wait")) * 100 * time.Millisecond)
			if now.Before(expiry) && rapid.Bool().Draw(t, "renew") {
				expiry = now.Add(ttl)
			}
		}
		ask := func() (s lastSecond, late, expired bool) {
			s.from = now
			wait(2)
			late, expired = expiry.Sub(now) < time.Second, !now.Before(expiry)
			wait(2)
			s.to = now
			return s, late, expired
		}
		first, wasLate, _ := ask()
		for range 4 {
			wait(12)
			if second, late, expired := ask(); wasLate && late && first.provesExpiry(second, ttl) {
				if proofs++; !expired {
					t.Fatalf("a lease with %v left counts as expired", expiry.Sub(now))
				}
			}
		}
	})
	if proofs == 0 {
		t.Error("no lease was proven expired")
	}
}

// fixedKV answers every read with the same response.
type fixedKV struct {
	clientv3.KV
	response *clientv3.GetResponse
}

func (kv fixedKV) Get(context.Context, string, ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return kv.response, nil
}

// etcd returns the keys in the order of their lease IDs, which says nothing about the server that led last.
func TestLatestLeaderIsLastAmongOutdatedLeases(t *testing.T) {
	res := &clientv3.GetResponse{Header: &etcdserverpb.ResponseHeader{RaftTerm: 11}}
	for _, key := range [][2]string{{"1/latest", "10"}, {"2/current", "11"}, {"3/released", "0"}, {"4/earlier", "9"}} {
		res.Kvs = append(res.Kvs, &mvccpb.KeyValue{Key: []byte(termPrefix + key[0]), Value: []byte(key[1])})
	}
	leases, err := outdatedLeases(t.Context(), fixedKV{response: res})
	var got []string
	for _, l := range leases {
		got = append(got, l.serverID)
	}
	if want := []string{"earlier", "latest"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

func TestWasWorking(t *testing.T) {
	const election = time.Hour
	for _, tt := range []struct {
		name string
		// ages holds the milliseconds between each renewal and the end of the election.
		ages []time.Duration
		want bool
	}{
		{"no lease", nil, false},
		{"ordinary election", []time.Duration{1500, 1000}, true},
		{"the delayed renewal and the next one have arrived", []time.Duration{1000, 2, 1}, true},
		{"outage", []time.Duration{5500, 5000}, false},
		{"outage, and two renewals have arrived", []time.Duration{5000, 2, 1}, false},
		{"first lease", []time.Duration{1}, false},
	} {
		var l leaseState
		for _, age := range tt.ages {
			l.noteLapse(election - age*time.Millisecond)
		}
		if got := l.wasWorking(election); got != tt.want {
			t.Errorf("%s: got %v", tt.name, got)
		}
	}
}
