package secret

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// rotationSim simulates a key rotation in a cluster whose servers may stall or see stale records.
type rotationSim struct {
	*rapid.T
	dir        string
	cluster    *argonv1.Cluster
	servers    map[string]*argonv1.Server
	secrets    map[string]*catalogv1.Secret
	keys       map[string]*Keys
	plaintexts map[string]string
	// seen holds every version of the cluster record. A simulated server may read a stale version,
	// but never one older than the last version that it read.
	seen []*argonv1.Cluster
	at   map[string]int
}

func (r *rotationSim) change(alter func(c *argonv1.Cluster)) {
	r.cluster = proto.CloneOf(r.cluster)
	alter(r.cluster)
	r.seen = append(r.seen, r.cluster)
}

func (r *rotationSim) randomServer() string {
	return rapid.SampledFrom(slices.Sorted(maps.Keys(r.servers))).Draw(r.T, "server")
}

func (r *rotationSim) must(err error) {
	if err != nil {
		r.Fatal(err)
	}
}

// begin simulates the rotate command, which may be killed at any point and run again.
func (r *rotationSim) begin(*rapid.T) {
	at := r.randomServer()
	made, err := r.keys[at].Generate()
	r.must(err)
	if !rapid.Bool().Draw(r.T, "killed") {
		r.change(func(c *argonv1.Cluster) { Begin(c, made, "") })
	}
}

// follow simulates a server reconciling its keys with a version of the cluster record.
func (r *rotationSim) follow(*rapid.T) {
	at := r.randomServer()
	r.at[at] = rapid.IntRange(r.at[at], len(r.seen)-1).Draw(r.T, "record")
	c := r.seen[r.at[at]]
	needed, forgotten := Needed(c)
	for _, id := range needed {
		if _, err := r.keys[at].Get(context.Background(), id); err != nil {
			return // The record is stale.
		}
	}
	for _, id := range forgotten {
		r.must(r.keys[at].Delete(id))
	}
	if next := c.GetNextSecretKeyId(); next != "" {
		r.servers[at].SecretKeyId = next
	}
}

// leaderStep performs one rotation step as the leader.
func (r *rotationSim) leaderStep(*rapid.T) {
	at := r.randomServer()
	switch now := RotationOf(r.cluster, maps.Values(r.servers), maps.Values(r.secrets)); now.Step {
	case Switch:
		r.change(func(c *argonv1.Cluster) { SwitchTo(c, c.GetNextSecretKeyId(), nil) })
	case Reseal: // Only one secret, because leadership may change in between.
		r.must(r.keys[at].Reseal(context.Background(), r.cluster.GetFormerSecretKeyId(), r.cluster.GetSecretKeyId(), now.Old[0]))
	case Retire:
		r.change(func(c *argonv1.Cluster) { Finish(c, c.GetFormerSecretKeyId()) })
	}
}

func (r *rotationSim) set(*rapid.T) {
	name := fmt.Sprint(rapid.IntRange(0, 3).Draw(r.T, "secret"))
	if r.secrets[name] == nil {
		r.secrets[name] = &catalogv1.Secret{Meta: &argonv1.Meta{Id: name, Name: name}}
	}
	r.plaintexts[name] += "x"
	r.must(r.keys[r.randomServer()].Add(context.Background(), r.cluster.GetSecretKeyId(), r.secrets[name], []byte(r.plaintexts[name]), time.Unix(0, 0)))
}

func (r *rotationSim) join(*rapid.T) {
	if len(r.servers) == 4 {
		return
	}
	id := fmt.Sprint("s", len(r.servers))
	r.servers[id] = &argonv1.Server{Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles()}
	r.at[id] = len(r.seen) - 1
	r.keys[id] = &Keys{Dir: filepath.Join(r.dir, id), Fetch: r.fetchKey}
}

func (r *rotationSim) fetchKey(_ context.Context, key string) ([]byte, error) {
	for _, other := range slices.Sorted(maps.Keys(r.keys)) {
		if found, err := r.keys[other].Local(key); err == nil {
			return found, nil
		}
	}
	return nil, ErrNoKey
}

// check verifies that every secret can be decrypted by a server that starts with no keys and has to
// fetch them.
func (r *rotationSim) check() {
	reader := &Keys{Dir: filepath.Join(r.dir, "reader"), Fetch: r.fetchKey}
	defer os.RemoveAll(reader.Dir)
	for name, s := range r.secrets {
		if got, err := reader.Open(context.Background(), s, Latest(s)); err != nil || string(got) != r.plaintexts[name] {
			r.Fatalf("secret %s = %q, %v; want %q", name, got, err, r.plaintexts[name])
		}
	}
}

// TestRotation checks that every secret stays readable during a key rotation, and that only one key
// remains at the end. Both must hold even if servers crash between steps or learn of a step late.
func TestRotation(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		r := &rotationSim{
			T: rt, dir: t.TempDir(), cluster: &argonv1.Cluster{}, servers: map[string]*argonv1.Server{}, secrets: map[string]*catalogv1.Secret{},
			keys: map[string]*Keys{}, plaintexts: map[string]string{}, at: map[string]int{},
		}
		r.seen = []*argonv1.Cluster{r.cluster}
		r.join(rt)
		r.join(rt)
		first, err := r.keys["s0"].Generate()
		r.must(err)
		r.change(func(c *argonv1.Cluster) { c.SecretKeyId = first })
		rt.Repeat(map[string]func(*rapid.T){
			"begin": r.begin, "follow": r.follow, "lead": r.leaderStep, "set": r.set, "join": r.join, "": func(*rapid.T) { r.check() },
		})
		for range 3*len(r.secrets) + 10 { // No more faults are injected.
			for id := range r.servers {
				r.at[id] = len(r.seen) - 1
				needed, forgotten := Needed(r.cluster)
				for _, key := range needed {
					_, err := r.keys[id].Get(context.Background(), key)
					r.must(err)
				}
				for _, key := range forgotten {
					r.must(r.keys[id].Delete(key))
				}
				r.servers[id].SecretKeyId = r.cluster.GetNextSecretKeyId()
			}
			r.leaderStep(rt)
		}
		r.check()
		if now := RotationOf(r.cluster, maps.Values(r.servers), maps.Values(r.secrets)); now.Step != Idle {
			rt.Errorf("rotation did not finish: %+v", now)
		}
		for id, keys := range r.keys {
			for _, old := range r.cluster.GetForgottenSecretKeyIds() {
				if _, err := keys.Local(old); err == nil {
					rt.Errorf("%s still has the key %s", id, old)
				}
			}
		}
	})
}

func TestRotationDoesNotWaitForConfinedServers(t *testing.T) {
	c := &argonv1.Cluster{SecretKeyId: "old", NextSecretKeyId: "next"}
	servers := []*argonv1.Server{{SecretKeyId: "next", Roles: record.AllRoles()}, {Roles: []argonv1.Role{record.RoleCompute, record.RoleStore}}}
	if r := RotationOf(c, slices.Values(servers), slices.Values([]*catalogv1.Secret{})); r.Step != Switch {
		t.Errorf("step = %d, waiting for %v; want Switch", r.Step, r.Pending)
	}
}
