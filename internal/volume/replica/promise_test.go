package replica_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

const promiseTTL = 3 * time.Second

// promiser is a server with one replica, which server "a" has sealed in epoch 5. It must be used in a
// synctest bubble.
type promiser struct {
	*testing.T
	disk, run layer.FS
	booted    time.Time
	store     *replica.Store
	replica   *replica.Replica
	session   *replica.Session
}

func newPromiser(t *testing.T) *promiser {
	p := &promiser{T: t, disk: simfs.New(nil), run: simfs.New(nil), booted: time.Now().Add(-time.Hour)}
	p.restart()
	p.seal(5, "a", 0)
	return p
}

func (p *promiser) must(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func (p *promiser) restart() {
	var err error
	p.store, err = replica.Open(replica.Options{
		FS: p.disk, Dir: "/volumes", ClusterID: "c", BootID: p.booted.Format(time.RFC3339), Log: slog.New(slog.DiscardHandler),
		Promises: &replica.PromiseOptions{
			FS: p.run, Dir: "/", Now: func() time.Duration { return time.Since(p.booted) }, Limit: func() time.Duration { return promiseTTL },
		},
	})
	p.must(err)
	_, err = p.store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
	p.must(err)
	p.replica, err = p.store.Get("v", 1)
	p.must(err)
}

// seal checks that a seal succeeds after the given wait.
func (p *promiser) seal(epoch uint64, serverID string, wait time.Duration) (promised time.Duration) {
	p.Helper()
	began := time.Now()
	session, info, err := p.replica.AwaitSeal(p.Context(), epoch, serverID)
	p.must(err)
	if took := time.Since(began); took != wait {
		p.Errorf("seal by %s in epoch %d waited %v, want %v", serverID, epoch, took, wait)
	}
	p.session = session
	return info.Promised
}

func (p *promiser) promise(epoch uint64, serverID string, d time.Duration, want bool) {
	p.Helper()
	if err := p.replica.Promise(p.Context(), epoch, serverID, d); (err == nil) != want {
		p.Errorf("promise of %v to %s in epoch %d: error %v, want success = %v", d, serverID, epoch, err, want)
	}
}

// blockedFS blocks Open until release is closed.
type blockedFS struct {
	layer.FS
	release chan struct{}
}

func (f blockedFS) Open(name string, create bool) (layer.File, error) {
	if create {
		<-f.release
	}
	return f.FS.Open(name, create)
}

func TestPromises(t *testing.T) {
	for name, test := range map[string]func(*promiser){
		"no promise, no wait": func(p *promiser) {
			p.restart()
			p.seal(6, "b", 0)
		},
		"only to the primary of the sealed epoch": func(p *promiser) {
			p.promise(5, "b", time.Second, false)
			p.promise(4, "a", time.Second, false)
			p.promise(6, "a", time.Second, false)
			p.seal(6, "b", 0)
			p.promise(5, "a", time.Second, false)
			p.promise(6, "b", time.Second, true)
		},
		"limited duration": func(p *promiser) {
			for _, d := range []time.Duration{-1, 0, promiseTTL + 1, 1<<63 - 1} {
				p.promise(5, "a", d, false)
			}
			p.seal(6, "b", 0)
		},
		"a shorter promise does not replace a longer one": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			p.promise(5, "a", time.Second, true)
			p.seal(6, "b", promiseTTL)
		},
		"same epoch after a catalog restore": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			p.seal(5, "b", promiseTTL)
		},
		"a refused seal stops renewals but not I/O": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			time.Sleep(time.Second)
			if _, _, err := p.replica.Seal(6, "b"); !errors.As(err, new(*replica.PromisedError)) {
				p.Errorf("seal during a promise: %v", err)
			}
			p.must(p.session.Flush())
			p.seal(5, "a", 0)
			p.promise(5, "a", promiseTTL, false)
			p.seal(6, "b", promiseTTL-time.Second)
		},
		"reattach": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			if got := p.seal(6, "a", 0); got != promiseTTL {
				p.Errorf("seal reported a promise of %v, want %v", got, promiseTTL)
			}
			p.seal(7, "b", promiseTTL)
		},
		"detach": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			p.must(p.session.Close(true))
			p.seal(6, "b", promiseTTL)
		},
		"daemon restart": func(p *promiser) {
			p.promise(5, "a", 2*time.Second, true)
			p.restart()
			p.seal(6, "a", 0)
			p.seal(7, "b", 2*time.Second)
		},
		"reboot": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			p.booted = time.Now()
			time.Sleep(time.Second)
			p.restart()
			p.seal(5, "a", 0)
			p.seal(6, "b", promiseTTL-time.Second)
		},
		"corrupt file": func(p *promiser) {
			p.promise(5, "a", time.Second, true)
			f, err := p.run.Open("/v.1.promise", false)
			p.must(err)
			p.must(f.Truncate(0))
			p.restart()
			p.seal(6, "b", promiseTTL)
		},
		"hung data disk": func(p *promiser) {
			p.store.Suspend()
			p.promise(5, "a", promiseTTL, true)
			p.store.Resume()
			p.seal(6, "b", promiseTTL)
		},
		"hung run directory": func(p *promiser) {
			blocked := blockedFS{p.run, make(chan struct{})}
			p.run = blocked
			p.restart()
			p.seal(5, "a", 0)
			go p.promise(5, "a", promiseTTL, true)
			synctest.Wait()
			ctx, cancel := context.WithTimeout(p.Context(), time.Second)
			defer cancel()
			if err := p.replica.Promise(ctx, 5, "a", promiseTTL); !errors.Is(err, context.DeadlineExceeded) {
				p.Errorf("promise that cannot be saved: %v", err)
			}
			p.seal(6, "b", promiseTTL-time.Second)
			close(blocked.release)
			synctest.Wait()
		},
		"deleted replica": func(p *promiser) {
			p.promise(5, "a", promiseTTL, true)
			p.must(p.store.Remove("v", 1))
			if names, err := p.run.ReadDir("/"); len(names) > 0 || err != nil {
				p.Errorf("run directory contains %v, %v", names, err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newPromiser(t)) })
		})
	}
}
