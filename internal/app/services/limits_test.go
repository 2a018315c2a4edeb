package services_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// send opens a connection and writes to it. The connection stays open until the test ends.
func (s *socket) send(text string) net.Conn {
	s.t.Helper()
	conn, err := net.Dial("unix", s.path)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(conn, text) // a rejection shows in the response
	return conn
}

// statusOf reads the status of a response, and not its body.
func statusOf(t *testing.T, conn net.Conn) int {
	t.Helper()
	res, err := http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // closing would read it
	must(t, err)
	return res.StatusCode
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func get(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: a\r\n\r\n" }

func TestContainerLimits(t *testing.T) {
	etcd := catalogtest.Start(t)
	for name, test := range map[string]func(*testing.T, *socket){
		"connections": testConnectionLimit, "requests": testRequestLimit, "request size": testRequestSize,
		"input": testInputLimit, "long stream": testLongStream, "unread responses": testBacklog, "unread events": testSlowWatcher,
		"watches": testWatchLimit, "watch streams": testWatchStreamLimit, "leases": testLeaseLimit,
		"request complexity": testRequestComplexity, "key length": testKeyLength, "cleanup": testCleanupLimit,
	} {
		t.Run(name, func(t *testing.T) {
			test(t, serve(t, etcd, name, 1))
			if code, text, _ := serve(t, etcd, name, 2).request("PUT", "/kv/other", "x"); code != http.StatusOK {
				t.Errorf("another instance is affected: %d %s", code, text)
			}
		})
	}
}

func testConnectionLimit(t *testing.T, s *socket) {
	var last net.Conn
	for i := range services.MaxConnections {
		if last = s.send(get("/")); statusOf(t, last) != http.StatusOK {
			t.Fatalf("connection %d was rejected", i+1)
		}
	}
	if code := statusOf(t, s.send(get("/"))); code != http.StatusTooManyRequests {
		t.Errorf("connection over the limit: status %d", code)
	}
	must(t, last.Close())
	eventually(t, "a closed connection is released", func() bool { return statusOf(t, s.send(get("/"))) == http.StatusOK })
}

func testRequestLimit(t *testing.T, s *socket) {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	s.http.Transport.(*http.Transport).Protocols = &protocols
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i := range services.MaxRequests {
		if res := s.open(ctx, "GET", "/kv/a?watch&since=1", ""); res.StatusCode != http.StatusOK { //nolint:bodyclose // ends with ctx
			t.Fatalf("request %d: status %d", i+1, res.StatusCode)
		}
	}
	if code, text, _ := s.request("GET", "/kv/a", ""); code != http.StatusTooManyRequests {
		t.Errorf("HTTP request over the limit: %d %s", code, text)
	}
	if _, err := s.etcd().Get(ctx, "a"); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("gRPC request over the limit: %v", err)
	}
	cancel()
	eventually(t, "ended requests are released", func() bool { return statusOf(t, s.send(get("/"))) == http.StatusOK })
}

func testRequestSize(t *testing.T, s *socket) {
	const post, size = "POST /v3/kv/range HTTP/1.1\r\nHost: a\r\n", services.MaxMessageBytes + 1
	body := strings.Repeat(" ", size) + `{"key":"YQ=="}`
	for _, tt := range []struct {
		name, request string
		want          int
	}{
		{"declared length", fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", post, len(body), body), http.StatusRequestEntityTooLarge},
		{"chunked", fmt.Sprintf("%sTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", post, len(body), body), http.StatusBadRequest},
		{"parameters", get("/?" + strings.Repeat("x&", 4<<10)), http.StatusRequestHeaderFieldsTooLarge},
		{"header", get("/?" + strings.Repeat("x", 64<<10)), http.StatusRequestHeaderFieldsTooLarge},
	} {
		if code := statusOf(t, s.send(tt.request)); code != tt.want {
			t.Errorf("%s: status %d, want %d", tt.name, code, tt.want)
		}
	}
}

func testRequestComplexity(t *testing.T, s *socket) {
	const want, many = "too complex", 2000
	c := s.etcd()
	wide, deep := &etcdserverpb.TxnRequest{}, &etcdserverpb.TxnRequest{}
	for range many {
		wide.Compare = append(wide.Compare, &etcdserverpb.Compare{})
	}
	for range 100 {
		deep = &etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{{Request: &etcdserverpb.RequestOp_RequestTxn{RequestTxn: deep}}}}
	}
	for name, txn := range map[string]*etcdserverpb.TxnRequest{"wide": wide, "deep": deep} {
		if _, err := etcdserverpb.NewKVClient(c.ActiveConnection()).Txn(t.Context(), txn); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s transaction: %v", name, err)
		}
	}
	stream := openWatchStream(t, c)
	create := &etcdserverpb.WatchCreateRequest{Key: []byte("k"), Filters: make([]etcdserverpb.WatchCreateRequest_FilterType, many)}
	must(t, stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}))
	if res, err := stream.Recv(); err == nil {
		t.Errorf("watch with %d filters: %v", many, res)
	}
	if code, text, _ := s.request("POST", "/v3/kv/txn", `{"compare":[`+strings.Repeat("{},", many)+`{}]}`); code != http.StatusBadRequest || !strings.Contains(text, want) {
		t.Errorf("wide transaction in JSON: %d %s", code, text)
	}
}

func testKeyLength(t *testing.T, s *socket) {
	const want = "key is longer than 1024 bytes"
	c, ctx, longest := s.etcd(), t.Context(), strings.Repeat("k", 1024)
	_, err := c.Put(ctx, longest, "v")
	must(t, err)
	_, err = c.Get(ctx, longest+"\x00", clientv3.WithFromKey()) // the next page of a listing
	must(t, err)
	if code, text, _ := s.request("POST", "/queue/"+longest, "task"); code >= http.StatusBadRequest {
		t.Errorf("queue with the longest name: %d %s", code, text)
	}
	if _, err := c.Put(ctx, longest+"k", "v"); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("put: %v", err)
	}
	nested := clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpPut(longest+"k", "v")})
	if _, err := c.Txn(ctx).Then(nested).Commit(); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("put in a nested transaction: %v", err)
	}
	if _, text, _ := s.request("POST", "/v3/lock/lock", `{"name":"`+strings.Repeat("a2tr", 400)+`"}`); !strings.Contains(text, want) {
		t.Errorf("lock: %.100s", text)
	}
}

func testInputLimit(t *testing.T, s *socket) {
	const size = 1 << 20
	var unfinished []net.Conn
	for range services.MaxInputBytes / size {
		unfinished = append(unfinished, s.send(fmt.Sprintf("PUT /kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size-1))))
	}
	put := func() int { code, _, _ := s.request("PUT", "/kv/b", strings.Repeat("x", 100)); return code }
	// The test's small PUT request also counts toward the input limit, so it can cause a concurrent
	// upload to be rejected. Keep adding uploads until the PUT itself is rejected.
	eventually(t, "unfinished uploads use up the budget", func() bool {
		if put() == http.StatusTooManyRequests {
			return true
		}
		unfinished = append(unfinished, s.send(fmt.Sprintf("PUT /kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size-1))))
		return false
	})
	if len(unfinished) > 4*services.MaxInputBytes/size {
		t.Errorf("%d uploads of 1 MiB were accepted", len(unfinished))
	}
	for _, conn := range unfinished {
		must(t, conn.Close())
	}
	eventually(t, "aborted uploads are released", func() bool { return put() == http.StatusOK })
}

func createWatch(stream etcdserverpb.Watch_WatchClient, key string) (*etcdserverpb.WatchResponse, error) {
	create := &etcdserverpb.WatchCreateRequest{Key: []byte(key)}
	_ = stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}) // Recv reports a failed Send
	return stream.Recv()
}

func openWatchStream(t *testing.T, c *clientv3.Client) etcdserverpb.Watch_WatchClient {
	t.Helper()
	stream, err := etcdserverpb.NewWatchClient(c.ActiveConnection()).Watch(t.Context())
	must(t, err)
	return stream
}

// A stream may carry more than MaxInputBytes over its lifetime.
func testLongStream(t *testing.T, s *socket) {
	stream := openWatchStream(t, s.etcd())
	for range services.MaxInputBytes>>20 + 2 {
		res, err := createWatch(stream, strings.Repeat("k", 1<<20))
		must(t, err)
		if !strings.Contains(res.GetCancelReason(), "watch key is longer") {
			t.Fatalf("watch with a key of 1 MiB: %v", res)
		}
	}
}

func testBacklog(t *testing.T, s *socket) {
	s.request("PUT", "/kv/big", strings.Repeat("x", 1<<20))
	for range 2 * appetcd.MaxBacklogBytes >> 20 {
		if statusOf(t, s.send(get("/kv/big"))) == http.StatusTooManyRequests {
			return
		}
	}
	t.Error("the daemon holds twice the limit in unread responses")
}

// Each failed request for a lock leaves a deletion that is retried, and that fails while there are unread responses.
func testCleanupLimit(t *testing.T, s *socket) {
	const requests = 2 * services.MaxDrops
	lease, err := s.etcd().Grant(t.Context(), 600)
	must(t, err)
	testBacklog(t, s)
	if _, err := s.etcd().Revoke(t.Context(), lease.ID); err != nil {
		t.Errorf("revoke a lease while there are unread responses: %v", err)
	}
	for range requests {
		s.send("POST /lock/a HTTP/1.1\r\nHost: a\r\n\r\n")
	}
	var retrying int
	eventually(t, "all requests have failed", func() bool {
		stacks := make([]byte, 16<<20)
		stacks = stacks[:runtime.Stack(stacks, true)]
		retrying = bytes.Count(stacks, []byte(").drop.func1("))
		return retrying+bytes.Count(stacks, []byte(").drop(")) >= requests
	})
	if retrying > services.MaxDrops {
		t.Errorf("%d deletions are retried at once", retrying)
	}
}

func testSlowWatcher(t *testing.T, s *socket) {
	s.request("PUT", "/kv/big", "")
	conn := s.send(get("/kv/big?watch"))
	res, err := http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // ends with conn
	must(t, err)
	// Wait for an event after the snapshot. A watch that has yet to catch up gets the writes in one oversized response.
	lines := bufio.NewReader(res.Body)
	s.request("PUT", "/kv/big", "")
	for range 2 {
		_, err := lines.ReadString('\n')
		must(t, err)
	}
	for range appetcd.MaxBacklogBytes>>20 + 8 {
		s.request("PUT", "/kv/big", strings.Repeat("x", 1<<20))
	}
	s.request("DELETE", "/kv/big", "")
	for {
		line, err := lines.ReadString('\n')
		must(t, err)
		if strings.Contains(line, "unread responses") {
			return
		}
		if strings.Contains(line, `"deleted":true`) {
			t.Fatal("the daemon buffered more events than the limit")
		}
	}
}

func testWatchLimit(t *testing.T, s *socket) {
	c := s.etcd()
	streams := []etcdserverpb.Watch_WatchClient{openWatchStream(t, c), openWatchStream(t, c)}
	for i := range appetcd.MaxWatches + 1 {
		res, err := createWatch(streams[i%2], "k")
		must(t, err)
		if refused := strings.Contains(res.GetCancelReason(), "too many watches"); refused != (i == appetcd.MaxWatches) {
			t.Fatalf("watch %d: %v", i+1, res)
		}
	}
	if _, text, _ := s.request("GET", "/kv/k?watch&since=1", ""); !strings.Contains(text, `"too many watches`) {
		t.Errorf("watch over HTTP: got %s, want the reason for the refusal", text)
	}
	cancel := &etcdserverpb.WatchRequest_CancelRequest{CancelRequest: &etcdserverpb.WatchCancelRequest{WatchId: 1}}
	must(t, streams[0].Send(&etcdserverpb.WatchRequest{RequestUnion: cancel}))
	_, err := streams[0].Recv()
	must(t, err)
	if res, err := createWatch(streams[1], "k"); err != nil || res.GetCanceled() {
		t.Errorf("watch after a cancellation: %v, %v", res, err)
	}
}

func testWatchStreamLimit(t *testing.T, s *socket) {
	c := s.etcd()
	for i := range appetcd.MaxWatchStreams + 1 {
		if _, err := createWatch(openWatchStream(t, c), "k"); (status.Code(err) == codes.ResourceExhausted) != (i == appetcd.MaxWatchStreams) {
			t.Fatalf("stream %d: %v", i+1, err)
		}
	}
}

func testLeaseLimit(t *testing.T, s *socket) {
	c := s.etcd()
	var last clientv3.LeaseID
	for range appetcd.MaxLeases {
		res, err := c.Grant(t.Context(), 600)
		must(t, err)
		last = res.ID
	}
	if _, err := c.Grant(t.Context(), 600); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("lease over the limit: %v", err)
	}
	_, err := c.Revoke(t.Context(), last)
	must(t, err)
	if _, err := c.Grant(t.Context(), 600); err != nil {
		t.Errorf("lease after a revocation: %v", err)
	}
}
