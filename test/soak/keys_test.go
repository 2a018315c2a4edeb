package soak

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	client "github.com/argon-cluster/argon/client/cluster"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	// keyLifetime is how long the test uses a key before it moves on to the next. It is short
	// because the linearizability check slows down with the number of unanswered requests.
	keyLifetime = 8 * time.Second
	// requestTimeout bounds a request through an app instance.
	requestTimeout = 3 * time.Second
	// keyPause is the delay between two key-value requests of one instance. After a request that
	// got no response, the instance waits for an additional unansweredPause.
	keyPause, unansweredPause = 50 * time.Millisecond, 500 * time.Millisecond
)

// kvWorkload is an app with an instance on each server. While servers fail, all instances read and
// write the same key, and periodically move on to a new key. Each key's history must be
// linearizable, which implies that no acknowledged write is lost.
type kvWorkload struct {
	w *soakEnv
	// instances maps server names to instance IDs.
	instances map[string]string
	keys      []*usedKey
}

// usedKey is a key and its history of operations.
type usedKey struct {
	name  string
	first catalogtest.Register
	*catalogtest.History
}

// newKVWorkload starts the app, reusing the image of the singleton workload.
func newKVWorkload(w *soakEnv) *kvWorkload {
	k := &kvWorkload{w: w, instances: map[string]string{}}
	w.Argon(w.S(1), "app", "run", "keeper", "--image", "db", "--instances", "all", "--memory", "64MiB")
	v, err := w.View(w.S(1), "keeper")
	if err != nil || len(v.GetStatus().GetInstances()) != servers {
		w.T.Fatalf("app has %d instances, want one per server (error: %v)", len(v.GetStatus().GetInstances()), err)
	}
	for _, m := range v.GetStatus().GetInstances() {
		k.instances[m.GetStatus().GetServerName()] = m.GetMeta().GetId()
	}
	return k
}

// socket returns the current path of the named socket of a server's instance, or "" if there is
// none.
func (k *kvWorkload) socket(s *devcluster.Server, name string) string {
	return harness.InstanceSocket(s, k.instances[s.Name], name)
}

// run makes the instances use one key after another until ctx is done.
func (k *kvWorkload) run(ctx context.Context) {
	for n := 1; ctx.Err() == nil; n++ {
		key := k.createKey(ctx, fmt.Sprint("key", n))
		if key == nil {
			sleep(ctx, unansweredPause)
			continue
		}
		k.keys = append(k.keys, key)
		during, cancel := context.WithTimeout(ctx, keyLifetime)
		var using sync.WaitGroup
		for i, s := range k.w.Servers() {
			using.Go(func() { k.use(during, key, s, uint64(i+1)) })
		}
		using.Wait()
		cancel()
	}
}

// createKey creates a key. If the outcome is unknown, it returns nil so that the caller moves on to
// the next key.
func (k *kvWorkload) createKey(ctx context.Context, name string) *usedKey {
	for _, s := range k.w.Servers() {
		at := k.socket(s, services.SocketName)
		if at == "" || k.w.hasFault(s.Name) {
			continue
		}
		c := client.ConnectTo(at)
		defer c.Close()
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		revision, err := c.Put(bounded, name, []byte("0"))
		if err != nil {
			return nil
		}
		return &usedKey{name: name, first: catalogtest.Register{Revision: revision}, History: catalogtest.NewHistory()}
	}
	return nil
}

// use reads and writes a key through the instance on s, reconnecting when its socket changes.
func (k *kvWorkload) use(ctx context.Context, key *usedKey, s *devcluster.Server, who uint64) {
	id, at := key.Client(), ""
	var c *client.Client
	for n := uint64(1); sleep(ctx, keyPause); n++ {
		now := k.socket(s, services.SocketName)
		if now == "" {
			continue
		}
		if now != at { // the instance was restarted
			at, c = now, client.ConnectTo(now)
			defer c.Close()
		}
		seen := key.Record(id, catalogtest.Input{}, func() catalogtest.Output { return k.read(ctx, c, key.name) })
		if !seen.Unknown {
			in := catalogtest.Input{Write: true, Expect: seen.Revision, Value: who<<32 | n}
			seen = key.Record(id, in, func() catalogtest.Output { return k.write(ctx, c, key.name, in) })
		}
		if seen.Unknown {
			id = key.Client()
			sleep(ctx, unansweredPause)
		}
	}
}

func (k *kvWorkload) read(ctx context.Context, c *client.Client, name string) (out catalogtest.Output) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	e, err := c.Get(ctx, name)
	switch {
	case errors.Is(err, client.ErrNotFound):
		k.w.T.Errorf("LOST: key %s no longer exists", name)
		return catalogtest.Output{Unknown: true}
	case err != nil:
		return catalogtest.Output{Unknown: true}
	}
	_, err = fmt.Sscan(string(e.Value), &out.Value)
	out.Unknown, out.Revision = err != nil, e.Revision
	return out
}

func (*kvWorkload) write(ctx context.Context, c *client.Client, name string, in catalogtest.Input) catalogtest.Output {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	revision, err := c.Swap(ctx, name, fmt.Append(nil, in.Value), in.Expect)
	if errors.Is(err, client.ErrChanged) {
		return catalogtest.Output{Refused: true}
	}
	return catalogtest.Output{Unknown: err != nil, Revision: revision, Value: in.Value}
}

// check reads every key once more after the faults have ended, and checks that each history is
// linearizable.
func (k *kvWorkload) check(ctx context.Context) {
	operations := 0
	for _, key := range k.keys {
		k.w.Eventually("key "+key.name+" can be read", func() bool {
			at := k.socket(k.w.S(1), services.SocketName)
			if at == "" {
				return false
			}
			c := client.ConnectTo(at)
			defer c.Close()
			return !key.Record(key.Client(), catalogtest.Input{}, func() catalogtest.Output { return k.read(ctx, c, key.name) }).Unknown
		})
		result, n := key.Check(key.first, time.Minute)
		if operations += n; result != porcupine.Ok {
			k.w.T.Errorf("LOST or read too early: history of key %s (%d operations) is not linearizable: %v", key.name, n, result)
		}
	}
	if k.w.logf("keys: %d operations on %d keys", operations, len(k.keys)); operations == 0 {
		k.w.T.Error("no key was used")
	}
}
