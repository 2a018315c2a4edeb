package bus_test

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/argon-cluster/argon/internal/app/bus"
)

// busLimit is the storage quota of each account in tests.
const busLimit = 16 << 20

// staticAccounts returns a channel that holds a single account list.
func staticAccounts(accounts ...string) chan []string {
	all := make(chan []string, 1)
	all <- accounts
	return all
}

// startBus runs a bus that is connected to the given router. The bus runs until
// the returned function is called.
func startBus(t *testing.T, router *bus.Router, name, dir string, accounts <-chan []string, changes ...func(*bus.Options)) (end func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	run := func(do func() error) {
		running.Go(func() {
			if err := do(); err != nil {
				t.Error(err)
			}
		})
	}
	listen := func(network, address string) net.Listener {
		ln, err := new(net.ListenConfig).Listen(ctx, network, address)
		if err != nil {
			t.Fatal(err)
		}
		return ln
	}
	links, told := listen("tcp", "127.0.0.1:0"), listen("unix", filepath.Join(t.TempDir(), bus.AccountsName))
	run(func() error { return router.ServeLinks(ctx, links, "") })
	run(func() error {
		return router.ServeAccounts(ctx, told, func(ctx context.Context) iter.Seq[[]string] {
			return func(yield func([]string) bool) {
				for {
					select {
					case list := <-accounts:
						if !yield(list) {
							return
						}
					case <-ctx.Done():
						return
					}
				}
			}
		})
	})
	o := bus.Options{
		Name: name, Dir: dir, Link: links.Addr().String(), Accounts: told.Addr().String(), Limit: busLimit,
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	for _, change := range changes {
		change(&o)
	}
	run(func() error { return bus.Run(ctx, o) })
	end = sync.OnceFunc(func() { cancel(); running.Wait() })
	t.Cleanup(end)
	return end
}

// eventually retries an operation that may fail while a bus is starting.
func eventually(t *testing.T, what string, do func(context.Context) error) {
	t.Helper()
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		err = do(ctx)
		cancel()
		if err == nil {
			return
		}
	}
	t.Fatalf("%s: %v", what, err)
}

func jetStream(t *testing.T, c *nats.Conn, domain ...string) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(c)
	if len(domain) > 0 {
		js, err = jetstream.NewWithDomain(c, domain[0])
	}
	if err != nil {
		t.Fatal(err)
	}
	return js
}

// TestStreams checks that an app can use a bus on another server, that acknowledged messages
// survive the bus moving to a third server, and that each app has its own streams.
func TestStreams(t *testing.T) {
	all, dir := routers(t, 3), t.TempDir()
	end := startBus(t, all[1], bus.DefaultName, dir, staticAccounts("p", "q"))
	p, q := jetStream(t, connect(t, serve(t, all[0], "p"))), jetStream(t, connect(t, serve(t, all[0], "q")))
	for _, js := range []jetstream.JetStream{p, q} {
		eventually(t, "create stream", func(ctx context.Context) error {
			_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
			return err
		})
	}
	for i := range 10 {
		if _, err := p.Publish(t.Context(), "orders.new", fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	end()
	startBus(t, all[2], bus.DefaultName, dir, staticAccounts("p", "q"))
	for js, want := range map[jetstream.JetStream]uint64{p: 10, q: 0} {
		eventually(t, "get stream", func(ctx context.Context) error {
			s, err := js.Stream(ctx, "ORDERS")
			if err == nil && s.CachedInfo().State.Msgs != want {
				t.Errorf("got %d messages, want %d", s.CachedInfo().State.Msgs, want)
			}
			return err
		})
	}
}

// TestBuses checks three things. A client that names no JetStream domain stores its keys and
// objects on the default bus. A client can reach another bus by naming it. The storage quota is
// enforced.
func TestBuses(t *testing.T) {
	all := routers(t, 2)
	startBus(t, all[0], bus.DefaultName, t.TempDir(), staticAccounts("p"))
	startBus(t, all[1], "orders", t.TempDir(), staticAccounts("p"))
	c := connect(t, serve(t, all[1], "p"))
	js, orders := jetStream(t, c), jetStream(t, c, "orders")
	for name, js := range map[string]jetstream.JetStream{"standard": js, "other": orders} {
		var kv jetstream.KeyValue
		eventually(t, "create bucket", func(ctx context.Context) (err error) {
			kv, err = js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings"})
			return err
		})
		if _, err := kv.PutString(t.Context(), "bus", name); err != nil {
			t.Fatal(err)
		}
		w, err := kv.Watch(t.Context(), "bus")
		if err != nil {
			t.Fatal(err)
		}
		if got := <-w.Updates(); string(got.Value()) != name {
			t.Errorf("%s bus: got value %s", name, got.Value())
		}
		if err := w.Stop(); err != nil {
			t.Fatal(err)
		}
		// Use a different bucket name on each bus. Object store subjects do not include the bus's
		// name, so two buckets with the same name would both answer a write.
		objects, err := js.CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "pictures-" + name})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := objects.PutBytes(t.Context(), "large", make([]byte, 1<<20)); err != nil {
			t.Fatal(err)
		}
		if got, err := objects.GetBytes(t.Context(), "large"); len(got) != 1<<20 {
			t.Errorf("got an object of %d bytes, err = %v", len(got), err)
		}
	}
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "LARGE", MaxBytes: busLimit + 1}); err == nil {
		t.Error("created a stream larger than the app's quota")
	}
}

// TestAccountChurn checks that adding and removing accounts does not disturb other accounts.
func TestAccountChurn(t *testing.T) {
	router, accounts := routers(t, 1)[0], staticAccounts("p")
	startBus(t, router, bus.DefaultName, t.TempDir(), accounts)
	js := jetStream(t, connect(t, serve(t, router, "p")))
	eventually(t, "create stream", func(ctx context.Context) error {
		_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		return err
	})
	for i := range 200 {
		if i%20 == 0 {
			accounts <- []string{"p", fmt.Sprint("new-", i)}
		}
		if _, err := js.Publish(t.Context(), "orders.new", nil, jetstream.WithRetryAttempts(0)); err != nil {
			t.Fatalf("message %d: %v", i, err)
		}
	}
	late := jetStream(t, connect(t, serve(t, router, "new-180")))
	eventually(t, "get account info", func(ctx context.Context) error {
		_, err := late.AccountInfo(ctx)
		return err
	})
}
