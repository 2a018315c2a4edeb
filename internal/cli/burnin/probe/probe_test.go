package probe

import (
	"bytes"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// limitedConn drops the packets above a size, like a path with a small MTU.
type limitedConn struct {
	net.PacketConn
	limit int
}

func (c limitedConn) WriteTo(p []byte, to net.Addr) (int, error) {
	if len(p) > c.limit {
		return len(p), nil
	}
	return c.PacketConn.WriteTo(p, to)
}

func startProbe(t *testing.T, packetLimit int) (address string) {
	packets, err := net.ListenPacket("udp", "127.0.0.77:0")
	must(t, err)
	listener, err := net.Listen("tcp", packets.LocalAddr().String())
	must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = serve(listener, limitedConn{packets, packetLimit}) })
	t.Cleanup(func() {
		must(t, listener.Close())
		serving.Wait()
	})
	return listener.Addr().String()
}

func call(t *testing.T, address string, req Request) (res Result) {
	t.Helper()
	request, err := json.Marshal(req)
	must(t, err)
	var out bytes.Buffer
	must(t, Call(address, string(request), &out))
	must(t, json.Unmarshal(out.Bytes(), &res))
	return res
}

func TestVerifyFindsCorruption(t *testing.T) {
	writer, reader, file := startProbe(t, 0), startProbe(t, 0), filepath.Join(t.TempDir(), "data")
	if res := call(t, writer, Request{Op: Write, File: file, Seed: 1}); res.Error != "" || res.Latency == 0 || res.BytesPerSecond == 0 {
		t.Fatalf("write: %+v", res)
	}
	expect := func(address string, seed uint64, want string) {
		t.Helper()
		got := call(t, address, Request{Op: Verify, File: file, Seed: seed}).Error
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("verify seed %d: got %q, want %q", seed, got, want)
		}
	}
	expect(writer, 1, "")
	expect(reader, 1, "")
	expect(writer, 2, "offset 0 of memory")
	expect(reader, 2, "offset 0 of "+file)
	damaged := dataOf(1)
	damaged[FileSize-1]++
	must(t, os.WriteFile(file, damaged, 0o600))
	expect(writer, 1, "offset 16773120 of "+file)
}

func TestNetworkFindsSmallMTU(t *testing.T) {
	from := startProbe(t, 0)
	good := call(t, from, Request{Op: MeasureNetwork, Peer: startProbe(t, maxPacket)})
	if good.Error != "" || good.MTU == 0 || good.Latency == 0 || good.BytesPerSecond == 0 {
		t.Errorf("working path: %+v", good)
	}
	bad := call(t, from, Request{Op: MeasureNetwork, Peer: startProbe(t, min(good.MTU, maxPacket)-overhead4-1)})
	if !strings.Contains(bad.Error, "are lost") {
		t.Errorf("path that drops the largest packets: %+v", bad)
	}
}
