package bus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file implements the bus process, which stores messages.

// HealthPort and HealthPath locate a bus's HTTP readiness check on its loopback interface.
const (
	HealthPort = 8222
	HealthPath = "/healthz"
)

// BinaryPath is the path of the argon binary in a bus's container.
const BinaryPath = "/argon"

// reconnectInterval is the delay before a bus reconnects, for example after its server's daemon
// restarts.
const reconnectInterval = 200 * time.Millisecond

// Options configures a bus.
type Options struct {
	// Name is the JetStream domain by which clients address the bus.
	Name string
	// Dir is the message store directory. The bus must have exclusive use of it.
	Dir string
	// Link is the TCP address that is forwarded to the LinkName socket. Accounts is the path of the
	// AccountsName socket.
	Link, Accounts string
	// Limit is the storage quota of each account, in bytes. Zero means three quarters of the usable
	// space.
	Limit int64
	// HealthPort is the port of the HTTP readiness check. -1 picks any free port, and 0 disables
	// the check.
	HealthPort int
	Log        *slog.Logger

	// adjust lets tests change a bus before it serves clients. It may be nil.
	adjust func(*bus)
}

// bus stores the messages of one project's accounts. It is a nats-server with JetStream. For each account, it
// has one leaf node connection to the project's broker.
type bus struct {
	Options
	// system is the key of the nats-server's system account.
	system   string
	accounts *accounts
	// capacity is the usable storage space, in bytes.
	capacity int64
	nats     *server.Server
	quota    quota
	// gates holds a listener for the leaf node connections of each current account, by name. The account must be known before
	// the nats-server names it, because the broker speaks first. Only followAccounts uses the map.
	gates   map[string]net.Listener
	serving sync.WaitGroup
	// budgets holds a *budget for each account that has been connected to a broker, keyed by the
	// account's public key.
	budgets sync.Map
}

// Run runs a bus until ctx is done. Messages are synced to disk before they are acknowledged.
func Run(ctx context.Context, o Options) error {
	b := &bus{Options: o, gates: map[string]net.Listener{}}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := b.start(func(why string) { cancel(fatalError(why)) }); err != nil {
		return err
	}
	defer b.nats.WaitForShutdown()
	defer b.nats.Shutdown()
	if b.adjust != nil {
		b.adjust(b)
	}
	var guarding sync.WaitGroup
	guarding.Go(func() { b.measureAccounts(ctx) })
	ready := make(chan struct{})
	guarding.Go(func() { b.guard(ctx, sync.OnceFunc(func() { close(ready) })) })
	select {
	case <-ready:
		b.followAccounts(ctx)
	case <-ctx.Done():
	}
	guarding.Wait()
	if why := fatalError(""); errors.As(context.Cause(ctx), &why) {
		return why
	}
	return nil
}

// guard validates the requests that define JetStream streams and consumers. It runs until ctx is
// done, and reconnects to the nats-server as needed. While it is disconnected, all such requests
// fail.
func (b *bus) guard(ctx context.Context, ready func()) {
	g := &guard{nats: b.nats, quota: b.quota, inFlight: map[string]forwarded{}}
	for ctx.Err() == nil {
		if err := g.run(ctx, ready); ctx.Err() == nil {
			b.Log.Warn("failed to check stream definitions; reconnecting", "err", err)
		}
		_ = backoff.Sleep(ctx, reconnectInterval)
	}
}

// fatalError is an unrecoverable error reported by the nats-server.
type fatalError string

func (f fatalError) Error() string { return "fatal nats-server error: " + string(f) }

// busLog logs the nats-server's warnings and errors at their own levels.
type busLog struct {
	natsLog
	onFatal func(why string)
}

func (l busLog) Warnf(format string, v ...any)  { l.log.Warn(fmt.Sprintf(format, v...)) }
func (l busLog) Errorf(format string, v ...any) { l.log.Error(fmt.Sprintf(format, v...)) }

// Fatalf reports a fatal error. Unlike nats-server's default logger, it does not exit the process,
// so that other components can shut down.
func (l busLog) Fatalf(format string, v ...any) { l.onFatal(fmt.Sprintf(format, v...)) }

// start starts the nats-server, which recovers the messages stored in b.Dir.
func (b *bus) start(giveUp func(why string)) (err error) {
	if b.system, err = keyOf(""); err != nil {
		return err
	}
	if b.accounts, err = newAccounts("", b.configureAccount); err != nil {
		return err
	}
	if b.capacity, err = usableSpace(b.Dir); err != nil {
		return err
	}
	b.quota = quotaFor(debug.SetMemoryLimit(-1), cmp.Or(b.Limit, b.capacity/4*3))
	if b.nats, err = server.NewServer(b.options(nil)); err != nil {
		return fmt.Errorf("create nats-server: %w", err)
	}
	b.nats.SetLoggerV2(busLog{natsLog{b.Log}, giveUp}, false, false, false)
	b.nats.Start()
	return nil
}

// configureAccount sets an account's storage limits. Memory-only storage is not allowed.
func (b *bus) configureAccount(c *jwt.AccountClaims) {
	if c.Subject == b.system {
		divertDefinitions(c)
		return
	}
	// The number of streams and consumers is unlimited here, because the guard type enforces those
	// limits when it validates each definition.
	c.Limits.JetStreamLimits = jwt.JetStreamLimits{DiskStorage: cmp.Or(b.Limit, jwt.NoLimit), Streams: jwt.NoLimit, Consumer: jwt.NoLimit}
}

// options returns the nats-server's options, with the given leaf node connections to the broker.
func (b *bus) options(links []*server.RemoteLeafOpts) *server.Options {
	return &server.Options{
		ServerName: b.Name, DontListen: true, NoSigs: true, NoLog: true, CustomClientAuthentication: guardAuth{b},
		HTTPHost: "127.0.0.1", HTTPPort: b.HealthPort, MaxClosedClients: keptClosedClients,
		TrustedOperators: []*jwt.OperatorClaims{jwt.NewOperatorClaims(b.accounts.trusted)}, AccountResolver: b.accounts,
		SystemAccount: b.system,
		JetStream:     true, JetStreamDomain: b.Name, StoreDir: b.Dir, JetStreamMaxStore: b.capacity, SyncAlways: true,
		// This limit affects only messages that the bus sends to its own streams, because the
		// per-account relays (gates) keep client traffic below it.
		StreamMaxBufferedSize: 2 * maxQueuedBytes,
		MaxPending:            maxBatchBytes, // also the default size of a batched direct get
		LeafNode:              server.LeafNodeOpts{ReconnectInterval: reconnectInterval, Remotes: links},
	}
}

// usableSpace returns the number of bytes that may be stored in dir. It leaves headroom, because a
// full disk would stop the whole bus.
func usableSpace(dir string) (int64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return 0, fmt.Errorf("statfs %s: %w", dir, err)
	}
	return int64(disk.Blocks) * disk.Bsize / 10 * 9, nil
}

// followAccounts keeps every current NATS account connected to the broker. It runs until ctx is done.
func (b *bus) followAccounts(ctx context.Context) {
	defer b.serving.Wait()
	defer b.closeGates(nil)
	for {
		err := b.receiveAccounts(ctx)
		if ctx.Err() != nil {
			return
		}
		b.Log.Debug("failed to receive the account list", "err", err)
		_ = backoff.Sleep(ctx, reconnectInterval)
	}
}

func (b *bus) receiveAccounts(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", b.Accounts)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for from := json.NewDecoder(conn); ; {
		var accounts []string
		if err := from.Decode(&accounts); err != nil {
			return err
		}
		if err := b.link(ctx, accounts); err != nil {
			b.Log.Warn("failed to update the accounts of the bus; retrying", "err", err)
			return err
		}
	}
}

// link connects the given accounts to the broker, and disconnects all other accounts.
// The list must not contain duplicates.
func (b *bus) link(ctx context.Context, accounts []string) error {
	var links []*server.RemoteLeafOpts
	for _, account := range accounts {
		key, err := keyOf(account)
		if err != nil {
			return err
		}
		if b.gates[account] == nil {
			ln, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
			if err != nil {
				return fmt.Errorf("listen for the link of account %s: %w", account, err)
			}
			b.gates[account] = ln
			limits, _ := b.budgets.LoadOrStore(key, &budget{bus: b, name: account, key: key})
			b.serving.Go(func() { b.serveGates(ctx, ln, limits.(*budget)) })
		}
		links = append(links, &server.RemoteLeafOpts{
			LocalAccount: key, Compression: uncompressed,
			URLs: []*url.URL{{Scheme: "nats-leaf", User: url.User(key), Host: b.gates[account].Addr().String()}},
		})
	}
	if err := b.nats.ReloadOptions(b.options(links)); err != nil {
		return fmt.Errorf("connect NATS accounts to the broker: %w", err)
	}
	b.closeGates(accounts)
	return nil
}

// closeGates closes the listeners of all accounts that are not in a list.
func (b *bus) closeGates(except []string) {
	except = slices.Sorted(slices.Values(except))
	for account, ln := range b.gates {
		if _, found := slices.BinarySearch(except, account); !found {
			_ = ln.Close()
			delete(b.gates, account)
		}
	}
}
