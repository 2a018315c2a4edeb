package agenttest

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// Catalog is an empty cluster's catalog with a running view.
type Catalog struct {
	Client *clientv3.Client
	Store  *catalog.Store
	View   *catalog.View

	t *testing.T
}

// NewCatalog starts a catalog that is stopped when the test ends.
func NewCatalog(t *testing.T) *Catalog {
	t.Helper()
	cli := catalogtest.Start(t)
	ctx, cancel := context.WithCancel(context.Background())
	store, err := catalog.Create(ctx, cli, &argonv1.Cluster{
		Id: "c", Name: "test", Settings: &argonv1.Settings{ReplicaGrace: durationpb.New(time.Hour)},
	})
	if err != nil {
		t.Fatal(err)
	}
	c := &Catalog{Client: cli, Store: store, View: catalog.NewView(store, Logger()), t: t}
	var wg sync.WaitGroup
	wg.Go(func() { _ = c.View.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	c.Until("the view has loaded the catalog", func(*catalog.State) bool { return true })
	return c
}

// Env returns the environment of a reconciler on the given server.
func (c *Catalog) Env(serverID string) reconcile.Env {
	return reconcile.Env{ServerID: serverID, Store: c.Store, View: c.View, Now: time.Now, Tick: time.Second, Log: Logger()}
}

// Logger returns a logger that prints only when tests run verbosely.
func Logger() *slog.Logger {
	if testing.Verbose() {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.NewTextHandler(io.Discard, nil))
}

// Until waits until the view satisfies ok, and fails the test after 30 seconds.
func (c *Catalog) Until(what string, ok func(*catalog.State) bool) *catalog.State {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
	defer cancel()
	for {
		changed := c.View.Changed()
		st := c.View.State()
		if st != nil && ok(st) {
			return st
		}
		select {
		case <-changed:
		case <-ctx.Done():
			c.t.Fatalf("timed out waiting for: %s; machine: %v; volume: %v", what, st.Machines.Get("m"), st.Volumes.Get("v"))
		}
	}
}

// AwaitEvent waits for an event and returns its message. It fails the test after 30 seconds.
func (c *Catalog) AwaitEvent(kind, name, reason string) (message string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
	defer cancel()
	found := errors.New("found")
	err := c.Store.Events.Watch(ctx, 1000, catalog.EventFilter{Kind: kind, Name: name}, nil, func(e *argonv1.Event) error {
		if e.GetReason() == reason {
			message = e.GetMessage()
			return found
		}
		return nil
	})
	if !errors.Is(err, found) {
		c.t.Errorf("no event %s: %v", reason, err)
	}
	return message
}
