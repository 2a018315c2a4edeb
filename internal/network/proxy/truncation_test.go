package proxy

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
)

// These tests use responses that have no length, and so end with their connection.

const firstHalf = "first half"

// wantCutOff reads the first half of a body, calls cut, and expects an error for the rest.
func wantCutOff(t *testing.T, res *http.Response, cut func()) {
	t.Helper()
	defer res.Body.Close()
	must(io.ReadFull(res.Body, make([]byte, len(firstHalf))))
	cut()
	if _, err := io.ReadAll(res.Body); err == nil {
		t.Error("half a response looks complete")
	}
}

func TestAbortReachesAnHTTP10Client(t *testing.T) {
	w, abort := newWorld(t), make(chan struct{})
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(out, firstHalf)
		_ = http.NewResponseController(out).Flush()
		<-abort
		panic(http.ErrAbortHandler)
	})}})
	conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
	defer conn.Close()
	fmt.Fprintf(conn, "GET / HTTP/1.0\r\nHost: %s\r\n\r\n", testHost)
	wantCutOff(t, must(http.ReadResponse(bufio.NewReader(conn), nil)), func() { close(abort) })
}

func TestDeathOfARelayReachesTheClient(t *testing.T) {
	w, link, dead := newWorld(t), listen(), make(chan struct{})
	defer link.Close()
	var copying sync.WaitGroup
	defer copying.Wait()
	copying.Go(func() {
		front, relay := must(link.Accept()), must(net.Dial("tcp", w.relay.Relay.Addr().String()))
		defer front.Close() // For a killed process too, the kernel sends a FIN without TLS's close_notify.
		defer relay.Close()
		copying.Go(func() { _, _ = io.Copy(front, relay) })
		copying.Go(func() { _, _ = io.Copy(relay, front) })
		<-dead
	})
	w.front.config.Servers["relay"] = Server{Relay: link.Addr().String()}
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(out).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.0 200 OK\r\n\r\n", firstHalf)
		_, _ = io.Copy(io.Discard, conn)
	})}})
	request := must(http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+testHost, nil))
	wantCutOff(t, must(w.client.Do(request)), func() { close(dead) })
}
