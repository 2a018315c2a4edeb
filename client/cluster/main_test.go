package cluster_test

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/client/cluster"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// socket is the services socket that the examples use. A real app uses cluster.Socket.
var socket string

func TestMain(m *testing.M) {
	run := &exampleTB{}
	etcd := catalogtest.Start(run)
	socket = serve(run, etcd, "shop", 1)
	code := m.Run()
	run.runCleanups()
	os.Exit(code)
}

// exampleTB is a minimal testing.TB for the examples, which run outside any test.
type exampleTB struct {
	testing.TB
	cleanups []func()
}

func (l *exampleTB) Helper()          {}
func (l *exampleTB) Cleanup(f func()) { l.cleanups = append(l.cleanups, f) }
func (l *exampleTB) Fatal(v ...any)   { panic(v) }

func (l *exampleTB) TempDir() string {
	dir, err := os.MkdirTemp("", "argon-example-")
	if err != nil {
		panic(err)
	}
	l.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (l *exampleTB) runCleanups() {
	for i := range l.cleanups {
		l.cleanups[len(l.cleanups)-1-i]()
	}
}

// serve runs the services socket of one instance until the test ends.
func serve(t testing.TB, etcd *clientv3.Client, app string, index int) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), services.SocketName)
	ctx, cancel := context.WithCancel(context.Background())
	ln, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		t.Fatal(err)
	}
	c := &services.Server{
		AppEtcd: func(context.Context) (*clientv3.Client, error) { return etcd, nil },
		Lease:   func() time.Duration { return time.Second }, Log: slog.New(slog.DiscardHandler),
	}
	done := make(chan error)
	go func() {
		done <- c.Serve(ctx, ln, services.Instance{AppID: app, App: app, Index: index, Instances: 3, Epoch: 1, Server: "s1"})
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
	return path
}

func connect(t *testing.T, etcd *clientv3.Client, index int) *cluster.Client {
	t.Helper()
	c := cluster.ConnectTo(serve(t, etcd, "p", index))
	t.Cleanup(c.Close)
	return c
}
