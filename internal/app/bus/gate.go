package bus

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Limits on the in-flight messages of one account (docs/decisions/0069).
const (
	// maxPayloadBytes limits one message, with its headers.
	maxPayloadBytes = 1 << 20
	// maxSubjectBytes limits the subject of a stored message, and the reply subject of an API request.
	maxSubjectBytes = 256
	// maxQueuedBytes limits the input that JetStream has received and not yet processed.
	maxQueuedBytes = 16 << 20
	// minMessageCost is the minimum number of bytes that one message counts toward maxQueuedBytes.
	// This minimum bounds the number of queued writes. The bound matters because the account's
	// proxy (see gate) must wait for those writes to finish.
	minMessageCost = 8 << 10
	// maxBatchBytes limits the response to a batched direct get.
	maxBatchBytes = 32 << 20
	// maxInputBacklog limits the input that a broker buffers for a bus while the bus is not reading
	// from the connection.
	maxInputBacklog = 128 << 20
	// maxOutputBacklog limits the bytes that a bus has sent and that the broker has
	// not read yet. It is larger than JetStream's flow control window of 32 MiB.
	maxOutputBacklog = 48 << 20
	// outputCheckBytes is the number of output bytes that an account's proxy (see gate) forwards
	// between two checks of JetStream's delivery queues.
	outputCheckBytes = 2 << 20
)

var drainPauses = backoff.Exponential{Initial: 200 * time.Microsecond, Max: 20 * time.Millisecond}

// gate is a proxy for the NATS leaf node connection of one account. It runs inside the bus's
// process and applies the account's limits to incoming messages. All traffic of the account passes
// through this connection.
type gate struct {
	bus     *bus
	account *budget
	// local is the connection to the bus's own nats-server. remote is the connection to the
	// account's broker. Each write to either connection is a whole frame.
	local, remote net.Conn
	// queued is the number of bytes counted toward maxQueuedBytes since JetStream's queues were
	// last empty.
	queued int
	// pings counts the PINGs sent to the bus's nats-server, and pongs counts the replies. The
	// ponged channel signals each reply.
	pings  int64
	pongs  atomic.Int64
	ponged chan struct{}
}

// serveGates accepts the leaf node connections that the bus's nats-server makes for one account, until ln is closed. For each
// connection it runs a gate, until ctx ends.
func (b *bus) serveGates(ctx context.Context, ln net.Listener, account *budget) {
	var gates sync.WaitGroup
	defer gates.Wait()
	for {
		local, err := backoff.Accept(ln.Accept)
		if err != nil {
			return
		}
		gates.Go(func() {
			defer local.Close()
			g := &gate{bus: b, account: account, local: local, ponged: make(chan struct{}, 1)}
			switch err := g.run(ctx); {
			case errors.Is(err, errBacklogFull):
				b.Log.Warn("an app requested messages faster than it received them; resetting its link", "account", g.account.name)
			case errors.Is(err, errForged):
				b.Log.Warn("an app manipulated the NATS protocol; resetting its link", "account", g.account.name, "err", err)
			}
		})
	}
}

// run relays both directions until one fails or ctx ends.
func (g *gate) run(ctx context.Context) (err error) {
	if g.remote, err = new(net.Dialer).DialContext(ctx, "tcp", g.bus.Link); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { _ = g.local.Close(); _ = g.remote.Close() })
	input, fromLocal := bufio.NewReaderSize(g.remote, relayBuffer), bufio.NewReader(g.local)
	timeout := time.AfterFunc(headerTimeout, func() { cancel(context.DeadlineExceeded) })
	err = g.handshake(input, fromLocal)
	if timeout.Stop(); err != nil {
		return err
	}
	output := newBacklog(maxOutputBacklog)
	var copying sync.WaitGroup
	copying.Go(func() { cancel(output.fill(fromLocal)) })
	copying.Go(func() { cancel(g.copyOutput(bufio.NewReaderSize(output, relayBuffer))) })
	cancel(g.copyInput(ctx, input))
	copying.Wait()
	return context.Cause(ctx)
}

// handshake names the account, and then relays the broker's INFO and the bus's CONNECT.
func (g *gate) handshake(fromRemote, fromLocal *bufio.Reader) error {
	if err := writeHeader(g.remote, Client{Account: g.account.name, Link: true}); err != nil {
		return err
	}
	if err := copyLine(g.local, fromRemote); err != nil {
		return err
	}
	return copyLine(g.remote, fromLocal)
}

func copyLine(to io.Writer, from *bufio.Reader) error {
	line, err := from.ReadSlice('\n')
	if err == nil {
		_, err = to.Write(line)
	}
	return err
}

func (g *gate) copyOutput(output *bufio.Reader) error {
	filter := newOutputFilter(g.bus.quota)
	for frames, size := 0, 0; ; {
		f, err := readFrame(output)
		if err != nil {
			return err
		}
		pass, err := filter.check(f)
		if err != nil {
			return err
		}
		if !pass {
			continue
		}
		if frames, size = frames+1, size+len(f.raw); size >= outputCheckBytes {
			// JetStream consumers keep queuing deliveries when the leaf node connection is slow.
			// Closing the connection removes the consumers' subscribers, and a consumer without
			// subscribers stops delivering.
			if queuedOutput(g.bus.nats, g.account.key)*(size/frames) > g.bus.quota.outputBytes {
				return errBacklogFull
			}
			frames, size = 0, 0
		}
		if _, err := g.remote.Write(f.raw); err != nil {
			return err
		}
		if f.verb == "PONG" { // Forwarding a PONG is harmless: the nats-server ignores one that it did not ask for.
			g.pongs.Add(1)
			select {
			case g.ponged <- struct{}{}:
			default:
			}
		}
	}
}

func (g *gate) copyInput(ctx context.Context, input *bufio.Reader) error {
	for {
		f, err := readFrame(input)
		switch {
		case err != nil:
		case f.subject != "":
			err = g.forward(ctx, f)
		default:
			if f.verb == "PING" {
				g.pings++
			}
			_, err = g.local.Write(f.raw)
		}
		if err != nil {
			return err
		}
	}
}

// forward passes a message to JetStream as soon as the account's queue limit allows, or refuses the
// message.
func (g *gate) forward(ctx context.Context, f frame) error {
	cost, refusal := g.admit(f)
	if refusal != nil {
		return g.refuse(f, refusal)
	}
	if g.queued += cost; g.queued > maxQueuedBytes {
		if err := g.drain(ctx); err != nil {
			return err
		}
		g.queued = cost
	}
	_, err := g.local.Write(f.raw)
	return err
}

// admit returns the number of bytes that a message counts toward maxQueuedBytes, or the reason for
// refusing the message.
func (g *gate) admit(f frame) (cost int, err error) {
	cost = max(len(f.raw), minMessageCost)
	subject, isAPI := strings.CutPrefix(f.subject, "$JS."+g.bus.Name+".API.")
	switch {
	case bytes.Contains(f.header, []byte(server.MsgTraceDest)): // All accounts share the queue for trace events.
		return 0, errors.New("a message bus does not trace messages")
	case isAPI && len(f.reply) > maxSubjectBytes:
		return 0, fmt.Errorf("the reply subject has %d bytes, and the limit is %d", len(f.reply), maxSubjectBytes)
	case isAPI && strings.HasPrefix(subject, "CONSUMER.MSG.NEXT."):
		return cost, nil
	case isAPI && strings.HasPrefix(subject, "DIRECT.GET."):
		return directGetCost(f.body)
	case isAPI && strings.HasPrefix(subject, "STREAM.INFO."):
		return max(cost, maxPayloadBytes), checkInfoRequest(f.body)
	case isAPI && !strings.HasPrefix(subject, "$KV.") && !strings.HasPrefix(subject, "$OBJ."):
		return max(cost, maxPayloadBytes), nil // the response may be large
	case strings.HasPrefix(subject, "$JS.") || strings.HasPrefix(subject, "$JSC."):
		return cost, nil // acknowledgements and flow control
	case len(subject) > maxSubjectBytes:
		return 0, fmt.Errorf("the subject has %d bytes, and the limit is %d", len(subject), maxSubjectBytes)
	}
	return cost, g.account.admit(subject, f.header, time.Now())
}

// directGetCost returns the number of bytes that a JetStream direct get request counts toward
// maxQueuedBytes. JetStream loads a whole batch into memory. A batched request therefore gets a
// cost so high that no other request is processed at the same time.
func directGetCost(body []byte) (int, error) {
	var request server.JSApiMsgGetRequest
	_ = json.Unmarshal(body, &request) // JetStream reports an invalid request
	switch {
	case request.MaxBytes < 0 || request.MaxBytes > maxBatchBytes:
		return 0, fmt.Errorf("max_bytes may be at most %d", maxBatchBytes)
	case request.Batch != 0 || len(request.MultiLastFor) > 0:
		return maxQueuedBytes, nil
	}
	return maxPayloadBytes, nil
}

// checkInfoRequest refuses to list a stream's deleted messages. JetStream allocates an entry for each missing sequence
// number, and a mirror can skip any number of them.
func checkInfoRequest(body []byte) error {
	var request server.JSApiStreamInfoRequest
	if err := json.Unmarshal(body, &request); err != nil && len(bytes.TrimSpace(body)) > 0 {
		return fmt.Errorf("parse the request: %w", err)
	}
	if request.DeletedDetails {
		return errors.New("a message bus does not list the sequence numbers of deleted messages")
	}
	return nil
}

// refuse replies to a message with a JetStream error, if the sender expects a reply.
func (g *gate) refuse(f frame, reason error) error {
	if f.reply == "" {
		return nil
	}
	body, err := errorResponse(reason)
	if err == nil {
		_, err = fmt.Fprintf(g.remote, "LMSG %s %d\r\n%s\r\n", f.reply, len(body), body)
	}
	return err
}

// drain waits until JetStream has processed the account's input, and has sent the responses.
func (g *gate) drain(ctx context.Context) error {
	if err := g.flush(ctx); err != nil {
		return err
	}
	for attempt := 1; hasQueuedInput(g.bus.nats, g.account.key); attempt++ {
		if err := backoff.Sleep(ctx, drainPauses.After(attempt)); err != nil {
			return err
		}
	}
	return g.flush(ctx)
}

// flush waits until the bus's nats-server has read all input, and until the output that the
// nats-server sent before then has been relayed.
func (g *gate) flush(ctx context.Context) error {
	g.pings++
	if _, err := g.local.Write([]byte("PING\r\n")); err != nil {
		return err
	}
	for g.pongs.Load() < g.pings {
		select {
		case <-g.ponged:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// hasQueuedInput reports whether JetStream has unprocessed input in a queue of the account, or in
// the API queues that all accounts share. The nats-server identifies queues by name only.
func hasQueuedInput(s *server.Server, accountKey string) bool {
	for name := range *s.Ipqueuesz(&server.IpqueueszOptions{}) {
		if strings.HasPrefix(name, "JetStream API") {
			return true
		}
		if !strings.HasPrefix(name, "[ACC:"+accountKey+"]") {
			continue
		}
		switch name[strings.LastIndex(name, "'")+1:] {
		case " messages", " direct gets", " pull requests", " ackMsgs":
			return true
		}
	}
	return false
}

// queuedOutput returns the number of messages that the account's streams have loaded and not yet sent.
func queuedOutput(s *server.Server, accountKey string) (n int) {
	for name, queue := range *s.Ipqueuesz(&server.IpqueueszOptions{Filter: "[ACC:" + accountKey + "]"}) {
		if strings.HasSuffix(name, "' sendQ") {
			n += queue.Pending + queue.InProgress
		}
	}
	return n
}
