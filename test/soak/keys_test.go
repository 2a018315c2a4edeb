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
	// keyTime is how long one key is in use: finding out whether what was seen of it fits together
	// takes the longer the more answers are missing.
	keyTime = 8 * time.Second
	// answerWithin bounds a request of a program's copy.
	answerWithin = 3 * time.Second
	// keyPause is between two requests of a copy, and more where the last one had no answer.
	keyPause, unansweredPause = 50 * time.Millisecond, 500 * time.Millisecond
)

// keeper is a program with a copy on each server. All of them read and write one key after the other
// while servers fail. What they see of a key is what one register could have shown; so what was
// acknowledged is there in the end.
type keeper struct {
	w *world
	// copies are their ids, by the names of their servers.
	copies map[string]string
	keys   []*usedKey
}

// usedKey is one, with all that was seen of it.
type usedKey struct {
	name  string
	first catalogtest.Register
	*catalogtest.History
}

// newKeeper runs the program of the resident.
func newKeeper(w *world) *keeper {
	k := &keeper{w: w, copies: map[string]string{}}
	w.Argon(w.S(1), "app", "run", "keeper", "--image", "db", "--instances", "all", "--memory", "64MiB")
	v, err := w.ProgramView(w.S(1), "keeper")
	if err != nil || len(v.GetInstances()) != servers {
		w.T.Fatalf("keeper has %d copies, %v", len(v.GetInstances()), err)
	}
	for _, m := range v.GetInstances() {
		k.copies[m.GetServerName()] = m.GetMachine().GetMeta().GetId()
	}
	return k
}

// socket is one of those that the copy on a server has now; empty: there is none.
func (k *keeper) socket(s *devcluster.Server, name string) string {
	return harness.CopySocket(s, k.copies[s.Name], name)
}

// run has the copies use one key after the other.
func (k *keeper) run(ctx context.Context) {
	for n := 1; ctx.Err() == nil; n++ {
		key := k.begin(ctx, fmt.Sprint("key", n))
		if key == nil {
			sleep(ctx, unansweredPause)
			continue
		}
		k.keys = append(k.keys, key)
		during, cancel := context.WithTimeout(ctx, keyTime)
		var using sync.WaitGroup
		for i, s := range k.w.Servers() {
			using.Go(func() { k.use(during, key, s, uint64(i+1)) })
		}
		using.Wait()
		cancel()
	}
}

// begin makes a key. If nobody knows whether it is there it is another one's turn.
func (k *keeper) begin(ctx context.Context, name string) *usedKey {
	for _, s := range k.w.Servers() {
		at := k.socket(s, services.SocketName)
		if at == "" || k.w.isStruck(s.Name) {
			continue
		}
		c := client.ConnectTo(at)
		defer c.Close()
		bounded, cancel := context.WithTimeout(ctx, answerWithin)
		defer cancel()
		revision, err := c.Put(bounded, name, []byte("0"))
		if err != nil {
			return nil
		}
		return &usedKey{name: name, first: catalogtest.Register{Revision: revision}, History: catalogtest.NewHistory()}
	}
	return nil
}

// use has one copy read and write a key, wherever its server finds it then.
func (k *keeper) use(ctx context.Context, key *usedKey, s *devcluster.Server, who uint64) {
	id, at := key.Client(), ""
	var c *client.Client
	for n := uint64(1); sleep(ctx, keyPause); n++ {
		now := k.socket(s, services.SocketName)
		if now == "" {
			continue
		}
		if now != at { // it was started anew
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

func (k *keeper) read(ctx context.Context, c *client.Client, name string) (out catalogtest.Output) {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	e, err := c.Get(ctx, name)
	switch {
	case errors.Is(err, client.ErrNotFound):
		k.w.T.Errorf("LOST: key %s is not there any more", name)
		return catalogtest.Output{Unknown: true}
	case err != nil:
		return catalogtest.Output{Unknown: true}
	}
	_, err = fmt.Sscan(string(e.Value), &out.Value)
	out.Unknown, out.Revision = err != nil, e.Revision
	return out
}

func (*keeper) write(ctx context.Context, c *client.Client, name string, in catalogtest.Input) catalogtest.Output {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	revision, err := c.Swap(ctx, name, fmt.Append(nil, in.Value), in.Expect)
	if errors.Is(err, client.ErrChanged) {
		return catalogtest.Output{Refused: true}
	}
	return catalogtest.Output{Unknown: err != nil, Revision: revision, Value: in.Value}
}

// check reads all keys once more, now that nothing is wrong, and demands that all that was ever seen
// fits together.
func (k *keeper) check(ctx context.Context) {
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
			k.w.T.Errorf("LOST, or seen too early: what copies saw of key %s in %d operations does not fit together: %v", key.name, n, result)
		}
	}
	if k.w.say("keeper: %d operations on %d keys", operations, len(k.keys)); operations == 0 {
		k.w.T.Error("no key was ever used")
	}
}
