package bus_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/argon-cluster/argon/internal/app/bus"
)

func TestDefinitionLimits(t *testing.T) {
	router := routers(t, 1)[0]
	startBus(t, router, bus.DefaultName, t.TempDir(), staticAccounts("p", "q"))
	p, q := connect(t, serve(t, router, "p")), connect(t, serve(t, router, "q"))
	for _, c := range []*nats.Conn{p, q} {
		eventually(t, "create a stream", func(ctx context.Context) error {
			_, err := jetStream(t, c).CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}, AllowDirect: true})
			return err
		})
	}
	const accepted = `"created"`
	expect := func(t *testing.T, c *nats.Conn, api, body, want string) {
		t.Helper()
		response, err := c.Request("$JS.API."+api, []byte(body), time.Minute)
		if err != nil {
			t.Fatalf("%s: %v", api, err)
		}
		if !strings.Contains(string(response.Data), want) {
			t.Errorf("%s: got %.200s, want %q", api, response.Data, want)
		}
	}

	large, deep := `"metadata":{"k":"`+strings.Repeat("x", 20<<10)+`"}`, "s"+strings.Repeat(`\u002ea`, 300)
	for name, tc := range map[string]struct{ api, body, want string }{
		"large stream":    {"STREAM.CREATE.A", `{"name":"A",` + large + `}`, "the limit is 16384"},
		"large update":    {"STREAM.UPDATE.S", `{"name":"S","subjects":["s.>"],` + large + `}`, "the limit is 16384"},
		"large consumer":  {"CONSUMER.CREATE.S", `{"stream_name":"S","config":{` + large + `}}`, "the limit is 16384"},
		"large durable":   {"CONSUMER.DURABLE.CREATE.S.d", `{"stream_name":"S","config":{"durable_name":"d",` + large + `}}`, "the limit is 16384"},
		"deep subject":    {"STREAM.CREATE.B", `{"name":"B","SUBJECTS":["b` + deep + `"]}`, "301 tokens"},
		"deep filter":     {"CONSUMER.CREATE.S", `{"stream_name":"S","config":{"filter_subjects":["` + deep + `"]}}`, "301 tokens"},
		"second document": {"STREAM.CREATE.C", `{"name":"C"}{"subjects":["c` + deep + `"]}`, "parse stream definition"},
		"many sources":    {"STREAM.CREATE.D", `{"name":"D","sources":[` + strings.Repeat(`{"name":"S"},`, 32) + `{"name":"S"}]}`, "at most 32 sources"},
		"restore":         {"STREAM.RESTORE.E", `{"config":{"name":"E"}}`, "does not restore"},
		"unlimited acks":  {"CONSUMER.CREATE.S", `{"stream_name":"S","config":{"ack_policy":"explicit","max_ack_pending":-1}}`, "between 1 and 4096"},
		"inherited acks":  {"STREAM.CREATE.G", `{"name":"G","consumer_limits":{"max_ack_pending":5000}}`, "between 1 and 4096"},
		"many pulls":      {"CONSUMER.CREATE.S", `{"stream_name":"S","config":{"max_waiting":513}}`, "at most 512"},
		"long transform":  {"STREAM.CREATE.H", `{"name":"H","subject_transform":{"src":"H","dest":"` + strings.Repeat("x", 257) + `"}}`, "at most 256 bytes"},
		"own subjects":    {"STREAM.CREATE.I", `{"name":"I","no_ack":true,"subjects":["*.ACK.>"]}`, "own subjects"},
		"deleted details": {"STREAM.INFO.S", `{"Deleted_Details":true}`, "does not list"},
		"hidden details":  {"STREAM.INFO.S", `{"deleted_details":true}{`, "parse the request"},
		"stream details":  {"STREAM.INFO.S", `{"subjects_filter":">"}`, accepted},
		"forged mirror":   {"STREAM.CREATE.J", `{"name":"J","mirror":{"name":"S\r\nPING","external":{"api":"$JS.other.API"}}}`, "control character"},
		"forged group":    {"CONSUMER.CREATE.S", `{"stream_name":"S","config":{"deliver_subject":"d","deliver_group":"a b"}}`, "whitespace"},
		"forged filter":   {"STREAM.UPDATE.S", `{"name":"S","sources":[{"name":"A","filter_subject":"{{ a(1) }}"}]}`, "whitespace"},
		"Unicode space":   {"STREAM.CREATE.P", `{"name":"P","subjects":["\u00a0"]}`, "whitespace"},
		"wildcard source": {"STREAM.CREATE.K", `{"name":"K","sources":[{"name":"S.x","external":{"api":"$JS.other.API"}}]}`, "invalid stream name"},
		"other API":       {"STREAM.CREATE.L", `{"name":"L","mirror":{"name":"S","external":{"api":"$JS.API.CONSUMER.CREATE"}}}`, "invalid external API"},
		"free text": {"STREAM.UPDATE.S", `{"name":"S","subjects":["s.>"],"allow_direct":true,"description":"a\nb","metadata":{"a b":"c d"},` +
			`"republish":{"src":"s.*","dest":"t.{{ partition(3, 1) }}.{{wildcard(1)}}"}}`, accepted},
		"atomic batches": {"STREAM.CREATE.N", `{"name":"N","allow_atomic":true}`, "neither batch"},
		"schedules":      {"STREAM.CREATE.O", `{"name":"O","allow_msg_schedules":true}`, "neither batch"},
		"snapshot":       {"STREAM.SNAPSHOT.S", `{"deliver_subject":"d"}`, "does not take"},
		"large batch":    {"DIRECT.GET.S", `{"seq":1,"batch":1000,"max_bytes":1000000000}`, "max_bytes may be at most"},
		"memory storage": {"STREAM.CREATE.F", `{"name":"F","storage":"memory"}`, "insufficient memory"},
	} {
		t.Run(name, func(t *testing.T) { expect(t, p, tc.api, tc.body, tc.want) })
	}

	t.Run("tracing", func(t *testing.T) {
		response, err := p.RequestMsg(&nats.Msg{Subject: "s.x", Header: nats.Header{"Nats-Trace-Dest": {"t"}}}, time.Minute)
		if err != nil || !strings.Contains(string(response.Data), "does not trace") {
			t.Errorf("got %v, %v", response, err)
		}
	})

	t.Run("mirror", func(t *testing.T) { // the bus itself creates a consumer, through the same checks
		js := jetStream(t, q)
		mirror, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "M", Mirror: &jetstream.StreamSource{Name: "S"}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := js.Publish(t.Context(), "s.x", nil); err != nil {
			t.Fatal(err)
		}
		eventually(t, "read the mirror", func(ctx context.Context) error {
			_, err := mirror.GetMsg(ctx, 1)
			return err
		})
	})

	// burst sends n requests without waiting, and returns the number that were accepted.
	burst := func(t *testing.T, n int, request func(i int) (api, body string)) (created int) {
		t.Helper()
		responses, err := p.SubscribeSync(nats.NewInbox())
		for i := 0; i < n && err == nil; i++ {
			api, body := request(i)
			err = p.PublishRequest("$JS.API."+api, responses.Subject, []byte(body))
		}
		for i := 0; i < n && err == nil; i++ {
			var m *nats.Msg
			if m, err = responses.NextMsg(time.Minute); err == nil && strings.Contains(string(m.Data), accepted) {
				created++
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		return created
	}
	t.Run("stream count", func(t *testing.T) {
		stream := func(i int) (string, string) {
			return fmt.Sprint("STREAM.CREATE.N", i), fmt.Sprintf(`{"name":"N%d"}`, i)
		}
		n := 1 + burst(t, 70, stream)
		for i := 100; n < 64; i, n = i+1, n+1 { // in a burst, requests may be refused just below the limit
			api, body := stream(i)
			expect(t, p, api, body, accepted)
		}
		if n > 64 {
			t.Errorf("created %d streams", n)
		}
		expect(t, p, "STREAM.CREATE.X", `{"name":"X"}`, "at most 64 streams")
		expect(t, p, "STREAM.UPDATE.S", `{"name":"S","subjects":["s.>","t"]}`, accepted)
		expect(t, q, "STREAM.CREATE.X", `{"name":"X"}`, accepted)
	})
	t.Run("consumer count", func(t *testing.T) {
		const durable = `{"stream_name":"S","config":{"durable_name":"keep"}}`
		const direct = `{"stream_name":"S","config":{"direct":true,"deliver_subject":"out","mem_storage":true,"inactive_threshold":3600000000000}}`
		expect(t, p, "CONSUMER.CREATE.S.keep", durable, accepted)
		n := 1 + burst(t, 270, func(int) (string, string) { return "CONSUMER.CREATE.S", direct })
		for ; n < 256; n++ {
			expect(t, p, "CONSUMER.CREATE.S", direct, accepted)
		}
		if n > 256 {
			t.Errorf("created %d consumers", n)
		}
		expect(t, p, "CONSUMER.CREATE.S", direct, "at most 256 consumers")
		expect(t, p, "CONSUMER.CREATE.S.keep", durable, accepted)
		expect(t, q, "CONSUMER.CREATE.S.keep", durable, accepted)
	})
}
