// Package probe is the program that a burn-in runs in its apps and machines. On request, it writes and verifies
// data, and measures disks and the network.
//
// The package imports little, because the program is embedded in the argon binary. The decisions about what to
// test, and where, belong in package burnin.
package probe

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// Port is the TCP and UDP port on which a probe listens.
const Port = 7000

// requestTimeout bounds a request whose caller has gone. The burn-in enforces its own, shorter timeout.
const requestTimeout = time.Hour

// Op is an operation of a probe.
type Op string

// These operations are for the burn-in.
const (
	// Identify does nothing, and so returns only Result.Run.
	Identify Op = "identify"
	// Write writes the data of Request.Seed to Request.File, syncs it, and also keeps it in memory.
	Write Op = "write"
	// Verify compares the file, and the copy in memory if there is one, with the data of Request.Seed.
	Verify Op = "verify"
	// MeasureNetwork measures the path to Request.Peer, and checks that it carries packets of the NIC's MTU.
	MeasureNetwork Op = "network"
)

// These operations are for other probes. The peer sends an empty line, and then treats the connection as a stream.
const (
	echo    Op = "echo"
	discard Op = "discard"
)

// Request is one request to a probe.
type Request struct {
	Op   Op
	File string
	Seed uint64
	// Peer is the HOST:PORT of another probe.
	Peer string
}

// Measurement holds the figures of an operation. A figure that does not apply is zero.
type Measurement struct {
	// Latency and MaxLatency are the median and the maximum time of a synced 4 KiB write or of a round trip.
	Latency    time.Duration `json:"latencyNanos,omitempty"`
	MaxLatency time.Duration `json:"maxLatencyNanos,omitempty"`
	// BytesPerSecond is the throughput of sequential writes or of one TCP connection.
	BytesPerSecond uint64 `json:"bytesPerSecond,omitempty"`
	MTU            int    `json:"mtu,omitempty"`
}

// Result is the response to a Request.
type Result struct {
	// Run identifies the process. It changes if the probe or its machine restarts.
	Run   string
	Error string
	Measurement
}

// Call sends a Request in JSON to the probe at address, and copies the Result in JSON to out.
func Call(address, request string, out io.Writer) error {
	conn, err := dial("tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := io.Copy(conn, strings.NewReader(request)); err != nil {
		return err
	}
	_, err = io.Copy(out, conn)
	return err
}

func dial(network, address string) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, 10*time.Second)
	if err != nil {
		return nil, err
	}
	return conn, conn.SetDeadline(time.Now().Add(requestTimeout))
}

// ListenAndServe serves requests until a listener fails.
func ListenAndServe(address string) error {
	packets, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return serve(listener, packets)
}

// server is the state of a running probe.
type server struct {
	run string
	// mu serializes disk operations, and guards written, which holds the last data written to each file.
	mu      sync.Mutex
	written map[string][]byte
}

func serve(listener net.Listener, packets net.PacketConn) error {
	s := &server{run: rand.Text(), written: map[string][]byte{}}
	var handlers sync.WaitGroup
	defer handlers.Wait()
	defer packets.Close()
	handlers.Go(func() { echoPackets(packets) })
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		handlers.Go(func() { s.handle(conn) })
	}
}

// handle serves one request. It ignores errors of the connection, because the caller sees them too.
func (s *server) handle(conn net.Conn) {
	defer conn.Close()
	var req Request
	if conn.SetDeadline(time.Now().Add(requestTimeout)) != nil || json.NewDecoder(conn).Decode(&req) != nil {
		return
	}
	if req.Op == echo || req.Op == discard {
		serveStream(conn, req.Op)
		return
	}
	measured, err := s.do(req)
	result := Result{Run: s.run, Measurement: measured}
	if err != nil {
		result.Error = err.Error()
	}
	_ = json.NewEncoder(conn).Encode(result)
}

func (s *server) do(req Request) (Measurement, error) {
	switch req.Op {
	case Identify:
		return Measurement{}, nil
	case Write:
		return s.write(req.File, req.Seed)
	case Verify:
		return Measurement{}, s.verify(req.File, req.Seed)
	case MeasureNetwork:
		return measureNetwork(req.Peer)
	}
	return Measurement{}, fmt.Errorf("unknown operation %q", req.Op)
}

// The limits of one measurement keep the load on a live cluster small.
const (
	maxSamples  = 200
	measureTime = time.Second
)

// sample times an operation repeatedly, and sets the latencies of m.
func (m *Measurement) sample(op func(n int) error) error {
	var times []time.Duration
	for start := time.Now(); len(times) == 0 || len(times) < maxSamples && time.Since(start) < measureTime; {
		before := time.Now()
		if err := op(len(times)); err != nil {
			return err
		}
		times = append(times, time.Since(before))
	}
	slices.Sort(times)
	m.Latency, m.MaxLatency = times[len(times)/2], times[len(times)-1]
	return nil
}

func rate(bytes int, since time.Time) uint64 {
	return uint64(float64(bytes) / time.Since(since).Seconds())
}
