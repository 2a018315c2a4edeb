package bus_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/argon-cluster/argon/internal/app/bus"
)

func createStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) (s jetstream.Stream) {
	t.Helper()
	eventually(t, "create stream "+config.Name, func(ctx context.Context) (err error) {
		s, err = js.CreateOrUpdateStream(ctx, config)
		return err
	})
	return s
}

func TestStoredMessageLimits(t *testing.T) {
	router := routers(t, 1)[0]
	startBus(t, router, bus.DefaultName, t.TempDir(), staticAccounts("subjects", "ids", "storage", "long", "mirror", "other"),
		func(o *bus.Options) { o.SetQuota(10, 4<<10, 1<<20) })
	open := func(t *testing.T, account string) (jetstream.JetStream, jetstream.Stream) {
		js := jetStream(t, connect(t, serve(t, router, account)))
		return js, createStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}, Duplicates: time.Hour})
	}
	other, _ := open(t, "other")
	for account, tc := range map[string]struct {
		message func(i int) *nats.Msg
		want    string
	}{
		"subjects": {func(i int) *nats.Msg { return &nats.Msg{Subject: fmt.Sprint("s.", i)} }, "at most 10 distinct subjects"},
		"storage":  {func(int) *nats.Msg { return &nats.Msg{Subject: "s.x", Data: make([]byte, 64<<10)} }, "at most 1048576 bytes"},
		"long":     {func(int) *nats.Msg { return &nats.Msg{Subject: "s." + strings.Repeat("x", 255)} }, "the limit is 256"},
		"ids": {func(i int) *nats.Msg {
			return &nats.Msg{Subject: "s.x", Header: nats.Header{nats.MsgIdHdr: {fmt.Sprint(i, strings.Repeat("x", 1000))}}}
		}, "4096 bytes of message IDs"},
	} {
		t.Run(account, func(t *testing.T) {
			js, _ := open(t, account)
			sent := 0
			eventually(t, "reach the limit", func(ctx context.Context) error {
				sent++
				if _, err := js.PublishMsg(ctx, tc.message(sent)); err == nil || !strings.Contains(err.Error(), tc.want) {
					return fmt.Errorf("message %d: got error %v, want %q", sent, err, tc.want)
				}
				return nil
			})
			if _, err := other.Publish(t.Context(), "s.x", nil, jetstream.WithMsgID(account)); err != nil {
				t.Errorf("another account: %v", err)
			}
			if err := js.DeleteStream(t.Context(), "S"); err != nil {
				t.Fatal(err)
			}
			eventually(t, "publish after freeing the memory", func(ctx context.Context) error {
				if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "T", Subjects: []string{"t"}}); err != nil {
					return err
				}
				_, err := js.Publish(ctx, "t", nil, jetstream.WithMsgID(strings.Repeat("x", 1000)))
				return err
			})
		})
	}

	t.Run("mirror", func(t *testing.T) { // a mirror's writes bypass the gate, so JetStream must refuse them
		js, s := open(t, "mirror")
		for i := range 8 {
			if _, err := js.Publish(t.Context(), fmt.Sprint("s.", i), nil); err != nil {
				t.Fatal(err)
			}
		}
		createStream(t, js, jetstream.StreamConfig{Name: "M", Mirror: &jetstream.StreamSource{Name: "S"}})
		expectLimit := func(want int64) {
			eventually(t, "read the storage limit", func(ctx context.Context) error {
				info, err := js.AccountInfo(ctx)
				if err == nil && info.Limits.MaxStore != want {
					err = fmt.Errorf("got %d, want %d", info.Limits.MaxStore, want)
				}
				return err
			})
		}
		expectLimit(0)
		if err := s.Purge(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectLimit(busLimit)
	})
}

// A burst is buffered outside the bus, and none of its messages are lost.
func TestQueuedInputIsLimited(t *testing.T) {
	router, started := routers(t, 1)[0], make(chan *server.Server, 1)
	startBus(t, router, bus.DefaultName, t.TempDir(), staticAccounts("p"), func(o *bus.Options) { o.SendServer(started); o.Limit = 0 })
	c, natsServer := connect(t, serve(t, router, "p")), <-started
	js := jetStream(t, c)
	stream := createStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, Compression: jetstream.S2Compression})
	const size, count = 128 << 10, 3 * bus.MaxQueuedBytes / (128 << 10)
	for payload, i := make([]byte, size), 0; i < count; i++ {
		if err := c.Publish("s", payload); err != nil {
			t.Fatal(err)
		}
	}
	mostQueued := 0
	eventually(t, "store the burst", func(ctx context.Context) error {
		for name, queue := range *natsServer.Ipqueuesz(&server.IpqueueszOptions{}) {
			if strings.HasSuffix(name, "messages") {
				mostQueued = max(mostQueued, queue.Pending, queue.InProgress)
			}
		}
		state, err := natsServer.Jsz(&server.JSzOptions{})
		if err == nil && state.Messages != count {
			err = fmt.Errorf("%d of %d messages are stored", state.Messages, count)
		}
		return err
	})
	if mostQueued*size > bus.MaxQueuedBytes {
		t.Errorf("%d bytes were queued in the bus, want at most %d", mostQueued*size, bus.MaxQueuedBytes)
	}
	eventually(t, "read the last message", func(ctx context.Context) error {
		_, err := stream.GetMsg(ctx, count)
		return err
	})
}

// The server does not buffer without limit for a bus that has stopped reading.
func TestLinkBacklogIsLimited(t *testing.T) {
	router := routers(t, 1)[0]
	ln, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() { _ = router.ServeLinks(t.Context(), ln, "") })
	link, err := new(net.Dialer).DialContext(t.Context(), "tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()
	key, err := bus.KeyOf("p")
	if err != nil {
		t.Fatal(err)
	}
	_ = link.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintln(link, `{"account":"p","link":true}`)
	fmt.Fprintf(link, "CONNECT {\"user\":%q,\"name\":\"stalled\"}\r\nLS+ s\r\nPING\r\n", key)
	input := bufio.NewReader(link)
	for line := ""; line != "PONG\r\n"; {
		if line, err = input.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}
	c := connect(t, serve(t, router, "p"))
	const sent = bus.MaxInputBacklog + 48<<20 // more than socket buffers hold
	for payload, i := make([]byte, 1<<20), 0; i < sent>>20; i++ {
		if err := c.Publish("s", payload); err != nil {
			t.Fatal(err)
		}
	}
	_ = link.SetDeadline(time.Time{})
	eventually(t, "wait for the link to close", func(context.Context) error {
		if _, err := io.WriteString(link, "PONG\r\n"); err == nil {
			return errors.New("link is still open")
		}
		return nil
	})
}
