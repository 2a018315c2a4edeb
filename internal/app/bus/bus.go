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
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file: the program that keeps messages.

// HealthPort and HealthPath tell by HTTP whether a bus is ready, on its loopback addresses.
const (
	HealthPort = 8222
	HealthPath = "/healthz"
)

// App is where the container of a bus has Argon's program.
const App = "/argon"

// redialEvery is how soon a bus is connected again, such as when its server's daemon was
// restarted.
const redialEvery = 200 * time.Millisecond

// Options are what a bus is made with.
type Options struct {
	// Name is what clients call it, as JetStream's domain.
	Name string
	// Dir is where it keeps messages. Nobody else may use it.
	Dir string
	// Link is the address that leads to the socket LinkName, and Accounts the socket AccountsName.
	Link, Accounts string
	// Limit is how much each account may keep, in bytes; 0: three quarters of the usable space.
	Limit int64
	// HealthPort: see the constant; -1: any, 0: none.
	HealthPort int
	Log        *slog.Logger

	// adjust lets tests change a bus before it serves clients. It may be nil.
	adjust func(*bus)
}

// bus keeps the messages of all accounts: a nats-server with JetStream, which has a connection
// with the servers for each.
type bus struct {
	Options
	// system is the key of the nats-server's own account.
	system   string
	accounts *accounts
	// room is how much may be kept, in bytes.
	room  int64
	nats  *server.Server
	quota quota
	// gates is where the nats-server connects in order to reach Link.
	gates net.Listener
	// budgets has a *budget for the key of each account that has been linked.
	budgets sync.Map
}

// Run is the program of a bus. It keeps messages until ctx ends. What it acknowledges is on the disk.
func Run(ctx context.Context, o Options) error {
	b := &bus{Options: o}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := b.start(func(why string) { cancel(fatal(why)) }); err != nil {
		return err
	}
	defer b.nats.WaitForShutdown()
	defer b.nats.Shutdown()
	var err error
	if b.gates, err = new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0"); err != nil {
		return fmt.Errorf("listen for the links of accounts: %w", err)
	}
	defer b.gates.Close()
	if b.adjust != nil {
		b.adjust(b)
	}
	var guarding sync.WaitGroup
	guarding.Go(func() { b.serveGates(ctx) })
	guarding.Go(func() { b.measureAccounts(ctx) })
	ready := make(chan struct{})
	guarding.Go(func() { b.guard(ctx, sync.OnceFunc(func() { close(ready) })) })
	select {
	case <-ready:
		b.follow(ctx)
	case <-ctx.Done():
	}
	guarding.Wait()
	if why := fatal(""); errors.As(context.Cause(ctx), &why) {
		return why
	}
	return nil
}

// guard checks the definitions of streams and consumers until ctx ends. While it is
// disconnected, none are accepted.
func (b *bus) guard(ctx context.Context, ready func()) {
	g := &guard{nats: b.nats, quota: b.quota, inFlight: map[string]forwarded{}}
	for ctx.Err() == nil {
		if err := g.run(ctx, ready); ctx.Err() == nil {
			b.Log.Warn("failed to check stream definitions; reconnecting", "err", err)
		}
		_ = backoff.Sleep(ctx, redialEvery)
	}
}

// fatal is what the nats-server can't go on with.
type fatal string

func (f fatal) Error() string { return "the nats-server has given up: " + string(f) }

// busLog passes on what goes wrong.
type busLog struct {
	natsLog
	giveUp func(why string)
}

func (l busLog) Warnf(format string, v ...any)  { l.log.Warn(fmt.Sprintf(format, v...)) }
func (l busLog) Errorf(format string, v ...any) { l.log.Error(fmt.Sprintf(format, v...)) }

// Fatalf does not end the process, as nats-server's own does: others have to close.
func (l busLog) Fatalf(format string, v ...any) { l.giveUp(fmt.Sprintf(format, v...)) }

// start starts the nats-server, which then has what it kept before.
func (b *bus) start(giveUp func(why string)) (err error) {
	if b.system, err = keyOf(""); err != nil {
		return err
	}
	if b.accounts, err = newAccounts("", b.describe); err != nil {
		return err
	}
	if b.room, err = roomIn(b.Dir); err != nil {
		return err
	}
	b.quota = quotaFor(debug.SetMemoryLimit(-1), cmp.Or(b.Limit, b.room/4*3))
	if b.nats, err = server.NewServer(b.options(nil)); err != nil {
		return fmt.Errorf("make the nats-server: %w", err)
	}
	b.nats.SetLoggerV2(busLog{natsLog{b.Log}, giveUp}, false, false, false)
	b.nats.Start()
	return nil
}

// describe says how much an account may keep. Nothing is kept in memory only.
func (b *bus) describe(c *jwt.AccountClaims) {
	if c.Subject == b.system {
		divertDefinitions(c)
		return
	}
	// The guard limits the number of streams and consumers.
	c.Limits.JetStreamLimits = jwt.JetStreamLimits{DiskStorage: cmp.Or(b.Limit, jwt.NoLimit), Streams: jwt.NoLimit, Consumer: jwt.NoLimit}
}

// options are the nats-server's, with these connections to the servers.
func (b *bus) options(links []*server.RemoteLeafOpts) *server.Options {
	return &server.Options{
		ServerName: b.Name, DontListen: true, NoSigs: true, NoLog: true, CustomClientAuthentication: guardAuth{b},
		HTTPHost: "127.0.0.1", HTTPPort: b.HealthPort,
		TrustedOperators: []*jwt.OperatorClaims{jwt.NewOperatorClaims(b.accounts.trusted)}, AccountResolver: b.accounts, SystemAccount: b.system,
		JetStream: true, JetStreamDomain: b.Name, StoreDir: b.Dir, JetStreamMaxStore: b.room, SyncAlways: true,
		// A gate keeps clients below this limit. It applies to messages that the bus sends to its own streams.
		StreamMaxBufferedSize: 2 * maxQueuedBytes,
		MaxPending:            maxBatchBytes, // also the default size of a batched direct get
		LeafNode:              server.LeafNodeOpts{ReconnectInterval: redialEvery, Remotes: links},
	}
}

// roomIn is how much may be kept in a directory: a disk that is full would end all of it.
func roomIn(dir string) (int64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return 0, fmt.Errorf("find out how large %s is: %w", dir, err)
	}
	return int64(disk.Blocks) * disk.Bsize / 10 * 9, nil
}

// follow has the accounts that there are, until ctx ends.
func (b *bus) follow(ctx context.Context) {
	for {
		err := b.hear(ctx)
		if ctx.Err() != nil {
			return
		}
		b.Log.Debug("the server does not say which accounts there are", "err", err)
		_ = backoff.Sleep(ctx, redialEvery)
	}
}

func (b *bus) hear(ctx context.Context) error {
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
		if err := b.link(accounts); err != nil {
			b.Log.Warn("failed to update the accounts of the bus; retrying", "err", err)
			return err
		}
	}
}

// link connects these accounts with the servers, and no others. Each is there once.
func (b *bus) link(accounts []string) error {
	var links []*server.RemoteLeafOpts
	for _, account := range accounts {
		key, err := keyOf(account)
		if err != nil {
			return err
		}
		b.budgets.LoadOrStore(key, &budget{bus: b, name: account, key: key})
		links = append(links, &server.RemoteLeafOpts{
			LocalAccount: key, Compression: uncompressed,
			URLs: []*url.URL{{Scheme: "nats-leaf", User: url.User(key), Host: b.gates.Addr().String()}},
		})
	}
	if err := b.nats.ReloadOptions(b.options(links)); err != nil {
		return fmt.Errorf("connect with the servers: %w", err)
	}
	return nil
}
