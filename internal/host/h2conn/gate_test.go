package h2conn

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// startServer returns a server that sends the URI of each request to ended, after the response.
func startServer(t *testing.T) (_ *httptest.Server, ended <-chan string) {
	uris := make(chan string, 1000)
	s := httptest.NewUnstartedServer(reportingHandler(uris))
	s.EnableHTTP2, s.Config.MaxHeaderBytes = true, 8<<10
	Gate(s.Config, nil)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s, uris
}

func reportingHandler(ended chan<- string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		defer AfterResponse(r, func() { ended <- r.RequestURI })
		_, _ = io.WriteString(w, "ok")
	}
}

// client speaks HTTP/2 with a receive window of zero. ReadFrame reports the errors of all its writes.
type client struct {
	*http2.Framer
	conn net.Conn
}

func dial(t *testing.T, s *httptest.Server) client {
	conn, err := tls.Dial("tcp", s.Listener.Addr().String(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	return newClient(t, conn, err)
}

func newClient(t *testing.T, conn net.Conn, err error) client {
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(conn, http2.ClientPreface)
	c := client{http2.NewFramer(conn, conn), conn}
	_ = c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	return c
}

// send starts a GET request. The fields are pairs of a name and a value.
func (c client) send(id uint32, path string, fields ...string) {
	var block bytes.Buffer
	fields = append([]string{":method", "GET", ":scheme", "https", ":path", path}, fields...)
	for i := 0; i < len(fields); i += 2 {
		_ = hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1], Sensitive: true})
	}
	_ = c.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true})
}

// answered reports whether a stream's response begins before the connection ends.
func (c client) answered(id uint32) bool {
	for {
		frame, err := c.ReadFrame()
		if err != nil || frame.Header().Type == http2.FrameHeaders && frame.Header().StreamID == id {
			return err == nil
		}
	}
}

func TestRequestsThatMissTheHandlerDoNotAddUp(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("a", 5000)
	for name, tt := range map[string]struct {
		fields []string
		window uint32
		want   bool
	}{
		"valid":               {want: true},
		"forbidden field":     {fields: []string{"te", "x"}},
		"too long":            {fields: []string{"a", long, "b", long}},
		"too long, and read":  {fields: []string{"a", long, "b", long}, window: 1000, want: true},
		"malformed and reset": {fields: []string{"A", "x"}, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _ := startServer(t)
			c := dial(t, s)
			_ = c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: tt.window})
			c.send(1, "/", tt.fields...)
			c.send(3, "/", tt.fields...)
			if c.send(5, "/"); c.answered(5) != tt.want {
				t.Errorf("the last request was answered: %v, want %v", !tt.want, tt.want)
			}
		})
	}
}

func TestTricksEndTheConnection(t *testing.T) {
	var trailers []string
	for i := range MaxTrailers + 1 {
		trailers = append(trailers, fmt.Sprint("a", i))
	}
	for name, trick := range map[string]func(client){
		"a reset of a higher stream": func(c client) { c.send(1<<31-1, "/", "A", "x") },
		"a reset of the same stream": func(c client) { c.send(3, "/", "A", "x") },
		"a reset of an idle stream":  func(c client) { _ = c.WritePriority(3, http2.PriorityParam{StreamDep: 3}) },
		"many trailers":              func(c client) { c.send(3, "/", "trailer", strings.Join(trailers, ",")) },
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := startServer(t)
			c := dial(t, s)
			if trick(c); name != "many trailers" {
				c.send(3, "/")
			}
			if c.answered(3) {
				t.Error("the request was answered")
			}
		})
	}
}

func TestTrailersReachTheHandler(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header()["Sum"] = r.Trailer["Sum"]
	}))
	s.EnableHTTP2 = true
	Gate(s.Config, nil)
	s.StartTLS()
	defer s.Close()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, s.URL, strings.NewReader("body"))
	req.Trailer = http.Header{"Sum": {"1"}}
	res, err := s.Client().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	if _ = res.Body.Close(); res.Header.Get("Sum") != "1" {
		t.Errorf("got the header %v", res.Header)
	}
}

func TestAfterResponseWaitsForTheClient(t *testing.T) {
	for name, finish := range map[string]func(client){
		"read":   func(c client) { _ = c.WriteWindowUpdate(1, 100) },
		"reset":  func(c client) { _ = c.WriteRSTStream(1, http2.ErrCodeCancel) },
		"closed": func(c client) { _ = c.conn.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			s, ended := startServer(t)
			c := dial(t, s)
			if c.send(1, "/stalled"); !c.answered(1) {
				t.Fatal("the request was not answered")
			}
			c.send(3, "/read")
			_ = c.WriteWindowUpdate(3, 100)
			if got := <-ended; got != "/read" {
				t.Fatalf("%s has ended first", got)
			}
			finish(c)
			<-ended
		})
	}
}

func TestConcurrentRequestsEndOnce(t *testing.T) {
	const requests = 500
	s, ended := startServer(t)
	var clients sync.WaitGroup
	for range requests / 10 {
		clients.Go(func() {
			for range 10 {
				res, err := s.Client().Get(s.URL)
				if err != nil {
					t.Error(err)
					return
				}
				_ = res.Body.Close() // This may reset the stream.
			}
		})
	}
	clients.Wait()
	s.Close()
	for range requests {
		if !t.Failed() {
			<-ended
		}
	}
	if len(ended) > 0 {
		t.Errorf("%d requests have ended twice", len(ended))
	}
}

func TestCleartextServesBothProtocols(t *testing.T) {
	t.Parallel()
	ended := make(chan string, 1)
	s := httptest.NewUnstartedServer(reportingHandler(ended))
	s.Config.Protocols = &http.Protocols{}
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Listener = GateCleartext(s.Config, s.Listener)
	s.Start()
	t.Cleanup(s.Close)
	res, err := s.Client().Post(s.URL, "", strings.NewReader(strings.Repeat("\x00\x00\x01\x01", 1000))) // It resembles frames.
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
	<-ended

	conn, err := net.Dial("tcp", s.Listener.Addr().String())
	c := newClient(t, conn, err)
	c.send(1, "/", "te", "x")
	if c.send(3, "/"); c.answered(3) {
		t.Error("a request has passed one that missed the handler")
	}
}

func TestUnreadBodiesDoNotBlockARelay(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stall" {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		}
		_, _ = io.Copy(io.Discard, r.Body)
	}))
	s.EnableHTTP2 = true
	Gate(s.Config, func(tls.ConnectionState) bool { return true })
	s.StartTLS()
	defer s.Close()
	s.Client().Timeout = time.Minute
	for _, path := range []string{"/stall", "/stall", "/"} {
		res, err := s.Client().Post(s.URL+path, "", bytes.NewReader(make([]byte, 8<<20)))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
	}
}
