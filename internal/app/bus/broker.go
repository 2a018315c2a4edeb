package bus

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// keptClosedClients is the number of closed connections whose subscriptions nats-server keeps for monitoring. Zero would
// select its default of 10,000, which can take gigabytes.
const keptClosedClients = 1

const startTimeout = 10 * time.Second

// broker is the nats-server of one project.
type broker struct {
	nats *server.Server
	// links is the address of the nats-server's port for leaf nodes, which it accepts only over TCP.
	links string
	// secret is the key from which the password of each account is derived.
	secret string
	usage  usageTable
	log    *slog.Logger
}

// ServeBroker is the BrokerFunc that runs a broker in the calling process. It also returns when the other end of the control
// socket is closed.
func ServeBroker(ctx context.Context, control *os.File, log *slog.Logger) error {
	return serveBroker(ctx, control, log, func(*server.Server) {})
}

func serveBroker(ctx context.Context, control *os.File, log *slog.Logger, started func(*server.Server)) error {
	conn, err := fdpass.Conn(control)
	if err != nil {
		return err
	}
	defer conn.Close()
	b, err := startBroker(log)
	if err != nil {
		return err
	}
	defer b.stop()
	started(b.nats)
	return b.serve(ctx, conn)
}

func startBroker(log *slog.Logger) (*broker, error) {
	b := &broker{secret: rand.Text(), log: log}
	known, err := newAccounts(b.secret, routeToDefaultBus)
	if err != nil {
		return nil, err
	}
	o := &server.Options{
		DontListen: true, NoSigs: true, NoLog: true,
		MaxPayload: maxPayloadBytes, MaxPending: maxPendingBytes, MaxSubTokens: maxSubjectTokens, MaxClosedClients: keptClosedClients,
		NoSystemAccount: true, TrustedKeys: []string{known.trusted}, AccountResolver: known, CustomClientAuthentication: known,
		// No other process can use this port, because connecting requires the secret.
		LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoAdvertise: true, Compression: uncompressed},
	}
	if b.nats, err = server.NewServer(o); err != nil {
		return nil, fmt.Errorf("create nats-server: %w", err)
	}
	known.server = b.nats
	b.nats.SetLoggerV2(natsLog{log}, false, false, false)
	b.nats.Start()
	if !b.nats.ReadyForConnections(startTimeout) {
		b.stop()
		return nil, fmt.Errorf("the nats-server did not start within %v", startTimeout)
	}
	b.links = net.JoinHostPort(o.LeafNode.Host, strconv.Itoa(o.LeafNode.Port))
	return b, nil
}

func (b *broker) stop() {
	b.nats.Shutdown()
	b.nats.WaitForShutdown()
}

// routeToDefaultBus adds subject mappings so that a JetStream request goes to the default bus
// unless the request names a JetStream domain.
func routeToDefaultBus(c *jwt.AccountClaims) {
	api := "$JS." + DefaultName + ".API."
	for from, to := range map[jwt.Subject]string{"$JS.API.>": ">", "$KV.>": "$KV.>", "$OBJ.>": "$OBJ.>"} {
		c.AddMapping(from, jwt.WeightedMapping{Subject: jwt.Subject(api + to)})
	}
}

// serve serves the connections that arrive on the control socket, until that socket is closed or ctx ends.
func (b *broker) serve(ctx context.Context, control *net.UnixConn) error {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = control.Close() })()
	for {
		m, err := fdpass.Receive(control, make([]byte, 1), 1)
		if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("receive a connection: %w", err)
		}
		for _, socket := range m.Files {
			connections.Go(func() {
				if err := b.serveConn(ctx, socket); err != nil {
					b.log.Debug("NATS connection closed", "err", err)
				}
			})
		}
	}
}

func (b *broker) serveConn(ctx context.Context, socket *os.File) error {
	conn, err := fdpass.Conn(socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	client, err := readHeader(ctx, conn)
	if err != nil {
		return err
	}
	key, err := keyOf(client.Account)
	if err != nil {
		return err
	}
	if client.Link {
		return b.serveLink(ctx, conn, key)
	}
	u, release, err := b.usage.admit(client.InstanceID)
	if err != nil {
		return refuse(conn, err)
	}
	defer release()
	return b.serveClient(ctx, conn, key, u)
}

// serveClient relays a container's connection to the nats-server.
func (b *broker) serveClient(ctx context.Context, conn net.Conn, accountKey string, u *usage) error {
	pipe, err := b.nats.InProcessConn()
	if err != nil {
		return fmt.Errorf("connect to the nats-server: %w", err)
	}
	defer pipe.Close()
	output := bufio.NewReader(pipe)
	greeting, err := output.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("read INFO from the nats-server: %w", err)
	}
	var info server.Info
	if err := json.Unmarshal(bytes.TrimPrefix(greeting, []byte("INFO")), &info); err != nil {
		return fmt.Errorf("parse INFO from the nats-server: %w", err)
	}
	u.clients.Store(info.CID, nil)
	defer u.clients.Delete(info.CID)
	upstream := readFrom{io.MultiReader(bytes.NewReader(greeting), output), pipe}
	return relay(ctx, meteredConn{conn, u, b.nats}, upstream, b.asClient(accountKey), copyClient)
}

// serveLink relays one account's leaf node connection between a bus and the nats-server.
// It closes the connection if the bus falls too far behind. The bus then reconnects, and the
// messages sent in between are lost and never acknowledged.
func (b *broker) serveLink(ctx context.Context, bus net.Conn, accountKey string) error {
	leaf, err := new(net.Dialer).DialContext(ctx, "tcp", b.links)
	if err != nil {
		return fmt.Errorf("connect a message bus to the nats-server: %w", err)
	}
	var filling sync.WaitGroup
	defer filling.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	input := newBacklog(maxInputBacklog)
	filling.Go(func() {
		defer cancel()
		if err := input.fill(leaf); errors.Is(err, errBacklogFull) {
			b.log.Warn("an app sent messages faster than a bus stored them; resetting its link", "limit", maxInputBacklog)
		}
	})
	return relay(ctx, bus, readFrom{input, leaf}, b.asLeaf(accountKey), func(to io.Writer, from *bufio.Reader) error {
		_, err := from.WriteTo(to) // The bus has filtered its output (see outputFilter).
		return err
	})
}

// readFrom is a connection whose output is read from a separate Reader.
type readFrom struct {
	io.Reader
	io.WriteCloser
}

// natsLog forwards nats-server's log output. Little of it is useful here, so most is logged at
// debug level.
type natsLog struct{ log *slog.Logger }

func (l natsLog) Noticef(format string, v ...any) { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Warnf(format string, v ...any)   { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Errorf(format string, v ...any)  { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Fatalf(format string, v ...any)  { l.log.Error(fmt.Sprintf(format, v...)) }
func (l natsLog) Debugf(string, ...any)           {}
func (l natsLog) Tracef(string, ...any)           {}
