package nbd

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

func optionBytes(opt proto.Option, data string) []byte {
	b := binary.BigEndian.AppendUint64(nil, proto.OptionMagic)
	b = binary.BigEndian.AppendUint32(b, uint32(opt))
	b = binary.BigEndian.AppendUint32(b, uint32(len(data)))
	return append(b, data...)
}

func lengthPrefixed(s string) string {
	return string(binary.BigEndian.AppendUint32(nil, uint32(len(s)))) + s
}

// parsedOptionReply is one reply to an option.
type parsedOptionReply struct {
	opt  proto.Option
	typ  proto.OptionReply
	data string
}

func parseOptionReplies(t *testing.T, b []byte) []parsedOptionReply {
	t.Helper()
	var all []parsedOptionReply
	for len(b) > 0 {
		if len(b) < proto.OptionReplySize || binary.BigEndian.Uint64(b) != proto.OptionReplyMagic {
			t.Fatalf("invalid option reply header %x", b)
		}
		n := int(binary.BigEndian.Uint32(b[16:]))
		all = append(all, parsedOptionReply{
			opt: proto.Option(binary.BigEndian.Uint32(b[8:])), typ: proto.OptionReply(binary.BigEndian.Uint32(b[12:])),
			data: string(b[proto.OptionReplySize : proto.OptionReplySize+n]),
		})
		b = b[proto.OptionReplySize+n:]
	}
	return all
}

// nullDevice is a 1 MiB device that completes every request immediately without doing anything.
type nullDevice struct{}

func (nullDevice) Size() int64              { return 1 << 20 }
func (nullDevice) Submit(r *volume.Request) { r.Done(nil) }
func (nullDevice) Extents(_, length int64, found func(int64, bool, bool) bool) error {
	found(length, true, true)
	return nil
}

// negotiate runs a handshake with the given bytes as the client's messages, and returns the bytes
// that the server sent.
func negotiate(client []byte) ([]byte, session, error) {
	var out bytes.Buffer
	h := negotiator{r: bufio.NewReader(bytes.NewReader(client)), w: &out, export: "disk", device: nullDevice{}, stopping: func() bool { return false }}
	s, err := h.run()
	return out.Bytes(), s, err
}

const greetingSize = 18

var clientFlags = []byte{0, 0, 0, proto.FlagFixedNewstyle | proto.FlagNoZeroes}

func TestOptions(t *testing.T) {
	const noInfo, oneName = "\x00\x00", "\x00\x01\x00\x01"
	query := lengthPrefixed("disk") + "\x00\x00\x00\x02" + lengthPrefixed("qemu:dirty-bitmap:x") + lengthPrefixed("base:allocation")
	ack := proto.RepAck
	for name, tc := range map[string]struct {
		options [][]byte
		want    []proto.OptionReply
	}{
		"list":                               {[][]byte{optionBytes(proto.OptList, "")}, []proto.OptionReply{proto.RepServer, ack}},
		"list with data":                     {[][]byte{optionBytes(proto.OptList, "x")}, []proto.OptionReply{proto.RepErrInvalid}},
		"info":                               {[][]byte{optionBytes(proto.OptInfo, lengthPrefixed("disk")+noInfo)}, []proto.OptionReply{proto.RepInfo, proto.RepInfo, ack}},
		"info with name":                     {[][]byte{optionBytes(proto.OptInfo, lengthPrefixed("")+oneName)}, []proto.OptionReply{proto.RepInfo, proto.RepInfo, proto.RepInfo, ack}},
		"info for an unknown export":         {[][]byte{optionBytes(proto.OptInfo, lengthPrefixed("tape")+noInfo)}, []proto.OptionReply{proto.RepErrUnknown}},
		"info, name too long":                {[][]byte{optionBytes(proto.OptInfo, "\x00\x00\x00\x05disk")}, []proto.OptionReply{proto.RepErrInvalid}},
		"info, too few requests":             {[][]byte{optionBytes(proto.OptInfo, lengthPrefixed("disk")+"\x00\x02\x00\x00")}, []proto.OptionReply{proto.RepErrInvalid}},
		"info, trailing data":                {[][]byte{optionBytes(proto.OptInfo, lengthPrefixed("disk")+noInfo+"x")}, []proto.OptionReply{proto.RepErrInvalid}},
		"info, empty":                        {[][]byte{optionBytes(proto.OptInfo, "")}, []proto.OptionReply{proto.RepErrInvalid}},
		"go to an unknown export, then list": {[][]byte{optionBytes(proto.OptGo, lengthPrefixed("tape")+noInfo), optionBytes(proto.OptList, "")}, []proto.OptionReply{proto.RepErrUnknown, proto.RepServer, ack}},
		"TLS":                                {[][]byte{optionBytes(proto.OptStartTLS, "")}, []proto.OptionReply{proto.RepErrUnsup}},
		"unknown option":                     {[][]byte{optionBytes(4711, "some data")}, []proto.OptionReply{proto.RepErrUnsup}},
		"option too long, then list":         {[][]byte{optionBytes(proto.OptInfo, strings.Repeat("x", maxOption+1)), optionBytes(proto.OptList, "")}, []proto.OptionReply{proto.RepErrTooBig, proto.RepServer, ack}},
		"structured reply":                   {[][]byte{optionBytes(proto.OptStructuredReply, "")}, []proto.OptionReply{ack}},
		"structured reply with data":         {[][]byte{optionBytes(proto.OptStructuredReply, "x")}, []proto.OptionReply{proto.RepErrInvalid}},
		"list all contexts":                  {[][]byte{optionBytes(proto.OptListMetaContext, lengthPrefixed("")+"\x00\x00\x00\x00")}, []proto.OptionReply{proto.RepMetaContext, ack}},
		"list a namespace":                   {[][]byte{optionBytes(proto.OptListMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed("base:"))}, []proto.OptionReply{proto.RepMetaContext, ack}},
		"list another namespace":             {[][]byte{optionBytes(proto.OptListMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed("qemu:"))}, []proto.OptionReply{ack}},
		"set too early":                      {[][]byte{optionBytes(proto.OptSetMetaContext, query)}, []proto.OptionReply{proto.RepErrInvalid}},
		"set":                                {[][]byte{optionBytes(proto.OptStructuredReply, ""), optionBytes(proto.OptSetMetaContext, query)}, []proto.OptionReply{ack, proto.RepMetaContext, ack}},
		"set a namespace":                    {[][]byte{optionBytes(proto.OptStructuredReply, ""), optionBytes(proto.OptSetMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed("base:"))}, []proto.OptionReply{ack, ack}},
		"set on an unknown export":           {[][]byte{optionBytes(proto.OptStructuredReply, ""), optionBytes(proto.OptSetMetaContext, lengthPrefixed("tape")+query[8:])}, []proto.OptionReply{ack, proto.RepErrUnknown}},
		"query without namespace":            {[][]byte{optionBytes(proto.OptListMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed("base"))}, []proto.OptionReply{proto.RepErrInvalid}},
		"4 billion queries":                  {[][]byte{optionBytes(proto.OptListMetaContext, lengthPrefixed("")+"\xff\xff\xff\xff")}, []proto.OptionReply{proto.RepErrInvalid}},
	} {
		t.Run(name, func(t *testing.T) {
			client := slices.Concat(clientFlags, slices.Concat(tc.options...), optionBytes(proto.OptAbort, "ignored"))
			out, _, err := negotiate(client)
			if err != errAborted {
				t.Fatalf("after abort: %v", err)
			}
			var got []proto.OptionReply
			for _, a := range parseOptionReplies(t, out[greetingSize:]) {
				got = append(got, a.typ)
			}
			if want := append(tc.want, ack); !slices.Equal(got, want) {
				t.Errorf("replies = %x, want %x", got, want)
			}
		})
	}
}

func TestContextsMustBeSelectedLast(t *testing.T) {
	set := optionBytes(proto.OptSetMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed(proto.BaseAllocation))
	bad := optionBytes(proto.OptSetMetaContext, lengthPrefixed("tape")+"\x00\x00\x00\x00")
	none := optionBytes(proto.OptSetMetaContext, lengthPrefixed("")+"\x00\x00\x00\x00")
	list := optionBytes(proto.OptListMetaContext, lengthPrefixed("disk")+"\x00\x00\x00\x00")
	named := optionBytes(proto.OptGo, lengthPrefixed("disk")+"\x00\x00")
	structured, gone := optionBytes(proto.OptStructuredReply, ""), optionBytes(proto.OptGo, lengthPrefixed("")+"\x00\x00")
	for name, tc := range map[string]struct {
		options []byte
		want    session
	}{
		"nothing":                              {gone, session{}},
		"structured":                           {slices.Concat(structured, gone), session{structured: true}},
		"selected":                             {slices.Concat(structured, set, gone), session{structured: true, allocation: true}},
		"cleared by an invalid set":            {slices.Concat(structured, set, bad, gone), session{structured: true}},
		"cleared by an empty set":              {slices.Concat(structured, set, none, gone), session{structured: true}},
		"different export name":                {slices.Concat(structured, set, named), session{structured: true}},
		"listed later":                         {slices.Concat(structured, set, list, gone), session{structured: true, allocation: true}},
		"old handshake, same export name":      {slices.Concat(structured, set, optionBytes(proto.OptExportName, "")), session{structured: true, allocation: true}},
		"old handshake, different export name": {slices.Concat(structured, set, optionBytes(proto.OptExportName, "disk")), session{structured: true}},
	} {
		t.Run(name, func(t *testing.T) {
			_, got, err := negotiate(slices.Concat(clientFlags, tc.options))
			if err != nil || got != tc.want {
				t.Errorf("negotiated %+v (%v)", got, err)
			}
		})
	}
}

// TestStoppingRefusesOptions checks that a stopping server rejects options with a shutdown error,
// but still accepts an abort.
func TestStoppingRefusesOptions(t *testing.T) {
	for name, tc := range map[string]struct {
		option []byte
		want   []proto.OptionReply
	}{
		"list":        {optionBytes(proto.OptList, ""), []proto.OptionReply{proto.RepErrShutdown}},
		"go":          {optionBytes(proto.OptGo, lengthPrefixed("disk")+"\x00\x00"), []proto.OptionReply{proto.RepErrShutdown}},
		"unknown":     {optionBytes(4711, ""), []proto.OptionReply{proto.RepErrShutdown}},
		"abort":       {optionBytes(proto.OptAbort, ""), []proto.OptionReply{proto.RepAck}},
		"export name": {optionBytes(proto.OptExportName, "disk"), nil},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			h := negotiator{
				r: bufio.NewReader(bytes.NewReader(slices.Concat(clientFlags, tc.option))), w: &out,
				export: "disk", device: nullDevice{}, stopping: func() bool { return true },
			}
			if _, err := h.run(); err == nil {
				t.Error("the transmission phase began")
			}
			var got []proto.OptionReply
			for _, a := range parseOptionReplies(t, out.Bytes()[greetingSize:]) {
				got = append(got, a.typ)
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("replies = %x, want %x", got, tc.want)
			}
		})
	}
}

// stopper is a device that stops its server on the first request.
type stopper struct {
	nullDevice
	server    *Server
	submitted int
}

func (d *stopper) Submit(r *volume.Request) {
	d.submitted++
	close(d.server.stopping)
	d.nullDevice.Submit(r)
}

func TestProvisionEndsWhenTheServerStops(t *testing.T) {
	s := &Server{stopping: make(chan struct{})}
	d := &stopper{server: s}
	buf := make([]byte, provisionChunkSize)
	r := &request{dev: volume.Request{Len: 2 * provisionChunkSize}, buf: &buf}
	if err := (&conn{server: s, device: d}).provision(r); err != volume.ErrClosed || d.submitted != 1 {
		t.Errorf("%v after %d requests", err, d.submitted)
	}
}

func TestClippedMessage(t *testing.T) {
	long := strings.Repeat("x", maxMessage-1) + "é"
	for in, want := range map[string]string{
		"":                  "",
		"volume é is full":  "volume é is full",
		long:                long[:maxMessage-1],
		"nul\x00in between": "nulin between",
		"not \xff UTF-8":    "not  UTF-8",
	} {
		if got := sanitizeMessage(in); got != want {
			t.Errorf("%q becomes %q, want %q", in, got, want)
		}
	}
}

func TestExportNamePadding(t *testing.T) {
	for flags, want := range map[byte]int{
		proto.FlagFixedNewstyle:                      10 + proto.ExportNamePadding,
		proto.FlagFixedNewstyle | proto.FlagNoZeroes: 10,
		0: 10 + proto.ExportNamePadding,
	} {
		out, _, err := negotiate(slices.Concat([]byte{0, 0, 0, flags}, optionBytes(proto.OptExportName, "disk")))
		if got := len(out) - greetingSize; err != nil || got != want {
			t.Errorf("client flags %d: %d bytes (%v), want %d", flags, got, err, want)
		}
	}
}

func FuzzHandshake(f *testing.F) {
	f.Add(slices.Concat(clientFlags, optionBytes(proto.OptGo, lengthPrefixed("disk")+"\x00\x01\x00\x03")))
	f.Add(slices.Concat(clientFlags, optionBytes(proto.OptStructuredReply, ""),
		optionBytes(proto.OptSetMetaContext, lengthPrefixed("")+"\x00\x00\x00\x01"+lengthPrefixed(proto.BaseAllocation)),
		optionBytes(proto.OptExportName, "")))
	f.Add(slices.Concat(clientFlags, optionBytes(proto.OptList, ""), optionBytes(proto.OptAbort, "")))
	for _, opt := range []proto.Option{proto.OptInfo, proto.OptGo, proto.OptListMetaContext, proto.OptSetMetaContext} {
		f.Add(slices.Concat(clientFlags, optionBytes(proto.OptStructuredReply, ""),
			optionBytes(opt, lengthPrefixed("disk")+"\x00\x02\x00\x01\x00\x03"),
			optionBytes(opt, lengthPrefixed("disk")+"\x00\x00\x00\x02"+lengthPrefixed("base:")+lengthPrefixed("qemu:allocation-depth")),
			optionBytes(opt, "\xff\xff\xff\xffdisk"), optionBytes(proto.OptGo, lengthPrefixed("disk")+"\x00\x00")))
	}
	f.Add(slices.Concat(clientFlags, optionBytes(proto.OptStartTLS, ""), optionBytes(11, "x"), optionBytes(proto.OptExportName, "disk")))
	f.Fuzz(func(t *testing.T, client []byte) {
		out, s, err := negotiate(client)
		if len(out) < greetingSize {
			t.Fatal("no greeting")
		}
		if s.allocation && !s.structured {
			t.Error("contexts without structured replies")
		}
		// The reply to OptExportName has a different format and comes last.
		if err != nil {
			parseOptionReplies(t, out[greetingSize:])
		}
	})
}

// FuzzTransmission sends arbitrary bytes as requests on a connection. The server must send a
// well-formed reply to each request, and terminate.
func FuzzTransmission(f *testing.F) {
	for _, h := range []proto.Request{
		{Command: proto.CmdRead, Len: 4096},
		{Command: proto.CmdWrite, Len: 512, Off: 1 << 40},
		{Command: proto.CmdFlush},
		{Command: proto.CmdWriteZeroes, Flags: proto.CmdFlagFastZero, Len: 1 << 19},
		{Command: proto.CmdBlockStatus, Len: 1 << 20, Flags: proto.CmdFlagReqOne},
		{Command: proto.CmdTrim, Off: 1<<64 - 512, Len: 1024},
		{Command: proto.CmdWriteZeroes, Flags: proto.CmdFlagNoHole | proto.CmdFlagFUA, Off: 512, Len: 1 << 19},
		{Command: proto.CmdWriteZeroes, Flags: proto.CmdFlagNoHole | proto.CmdFlagFastZero, Len: 512},
		{Command: proto.CmdRead, Flags: proto.CmdFlagDF, Off: 1<<20 - 512, Len: 1<<32 - 512},
		{Command: proto.CmdBlockStatus, Off: 512, Len: 1<<32 - 512},
		{Command: proto.CmdCache, Len: 4096},
	} {
		b := append(h.Append(nil), make([]byte, 512)...)
		f.Add(append(b, proto.Request{Command: proto.CmdDisc}.Append(nil)...), true)
		f.Add(b, false)
	}
	f.Fuzz(func(t *testing.T, requests []byte, structured bool) {
		s := &Server{opts: Options{Device: nullDevice{}}, log: slog.New(slog.DiscardHandler), stopping: make(chan struct{})}
		ours, theirs := socketPair(t)
		c := newConn(s, 1, ours)
		c.session = session{structured: structured, allocation: structured}
		go func() {
			_, _ = theirs.Write(requests)
			_ = theirs.CloseWrite()
		}()
		answers := make(chan []byte)
		go func() {
			b, _ := io.ReadAll(theirs)
			answers <- b
		}()
		_ = c.transmit()
		_ = ours.Close()
		if c.inFlight != 0 || c.bytes != 0 {
			t.Errorf("%d requests with %d bytes were not released", c.inFlight, c.bytes)
		}
		checkReplies(t, <-answers, wholeRequests(requests), structured)
	})
}

func socketPair(t *testing.T) (ours, theirs *net.UnixConn) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	var conns [2]*net.UnixConn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "socketpair")
		c, err := net.FileConn(f)
		if err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
		t.Cleanup(func() { _ = c.Close() })
		conns[i] = c.(*net.UnixConn)
	}
	return conns[0], conns[1]
}

// wholeRequests returns the complete requests in b, each of which must get a reply.
func wholeRequests(b []byte) []proto.Request {
	var all []proto.Request
	for len(b) >= proto.RequestSize {
		h, ok := proto.ParseRequest(b)
		b = b[proto.RequestSize:]
		if !ok || h.Command == proto.CmdDisc {
			break
		}
		if h.Command == proto.CmdWrite {
			if uint64(len(b)) < uint64(h.Len) {
				break
			}
			b = b[h.Len:]
		}
		all = append(all, h)
	}
	return all
}

// checkReplies expects the replies in request order, because nullDevice completes requests
// immediately.
func checkReplies(t *testing.T, b []byte, requests []proto.Request, structured bool) {
	t.Helper()
	for _, h := range requests {
		if len(b) < proto.SimpleReplySize {
			t.Fatalf("%+v has no reply", h)
		}
		if cookie := binary.BigEndian.Uint64(b[8:]); cookie != h.Cookie {
			t.Fatalf("%+v got a reply with cookie %d", h, cookie)
		}
		simple := binary.BigEndian.Uint32(b) == proto.SimpleReplyMagic
		n := proto.SimpleReplySize
		switch {
		case simple && structured && h.Command == proto.CmdRead:
			t.Fatalf("%+v got a simple reply", h)
		case simple && h.Command == proto.CmdRead && binary.BigEndian.Uint32(b[4:]) == 0:
			n += int(h.Len)
		case !simple && !structured:
			t.Fatalf("%+v got a reply with magic %x", h, b[:4])
		case !simple:
			n = proto.StructuredReplySize + int(binary.BigEndian.Uint32(b[16:]))
		}
		if len(b) < n {
			t.Fatalf("%+v has a reply of %d bytes, want %d", h, len(b), n)
		}
		b = b[n:]
	}
	if len(b) > 0 {
		t.Fatalf("unsolicited data %x", b)
	}
}

// TestPartialReplyIsFinishedFirst checks that the remainder of a partially written reply is sent
// before the next reply, even if the writer goroutine had already dequeued the next reply.
func TestPartialReplyIsFinishedFirst(t *testing.T) {
	s := &Server{opts: Options{Device: nullDevice{}}, log: slog.New(slog.DiscardHandler), stopping: make(chan struct{})}
	ours, theirs := socketPair(t)
	c := newConn(s, 1, ours)
	var wg sync.WaitGroup
	c.writing.Lock() // This simulates the inline write of the first reply.
	wg.Go(c.write)
	r := c.take(0)
	r.cmd, r.cookie = proto.CmdFlush, 4711
	r.complete(nil)
	for taken := false; !taken; runtime.Gosched() {
		c.mu.Lock()
		taken = len(c.ready) == 0
		c.mu.Unlock()
	}
	rest := []byte("the rest of the first answer")
	c.mu.Lock()
	c.rest = rest
	c.mu.Unlock()
	c.writing.Unlock()
	if err := theirs.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil { // The deadline only detects a hang.
		t.Fatal(err)
	}
	got := make([]byte, len(rest)+proto.SimpleReplySize)
	if _, err := io.ReadFull(theirs, got); err != nil {
		t.Fatal(err)
	}
	if !bytes.HasPrefix(got, rest) || binary.BigEndian.Uint64(got[len(rest)+8:]) != 4711 {
		t.Errorf("the client got %q", got)
	}
	c.finish()
	wg.Wait()
}

func TestBufferClasses(t *testing.T) {
	var pool buffers
	for n, want := range map[int]int64{0: 4096, 1: 4096, 4096: 4096, 4097: 8192, 1 << 20: 1 << 20, volume.MaxRequest: volume.MaxRequest} {
		b := pool.get(n)
		if int64(len(*b)) != want || bufferSize(n) != want {
			t.Errorf("%d bytes get a buffer of %d, counted as %d; want %d", n, len(*b), bufferSize(n), want)
		}
		pool.put(b)
	}
}

func TestStatusAnswer(t *testing.T) {
	type extent struct {
		n          int64
		hole, zero bool
	}
	for name, tc := range map[string]struct {
		length int64
		one    bool
		found  []extent
		want   []uint32 // want holds pairs of length and flags.
	}{
		"no extents":                    {4096, false, nil, []uint32{4096, 0}},
		"to the end":                    {4096, false, []extent{{512, true, true}, {3584, false, false}, {512, true, true}}, []uint32{512, 3, 3584, 0}},
		"beyond the end":                {4096, false, []extent{{512, false, true}, {1 << 20, true, false}}, []uint32{512, 2, 1 << 20, 1}},
		"equal extents are merged":      {8192, false, []extent{{512, true, true}, {512, true, true}, {1024, false, false}, {1 << 20, false, false}}, []uint32{1024, 3, 1<<20 + 1024, 0}},
		"one extent, merged":            {4096, true, []extent{{512, true, true}, {512, true, true}, {512, false, false}}, []uint32{1024, 3}},
		"one extent, too long":          {1024, true, []extent{{512, true, true}, {1024, true, true}}, []uint32{1024, 3}},
		"merged extent exceeds 32 bits": {1 << 31, false, []extent{{512, true, true}, {1 << 40, true, true}, {512, false, false}}, []uint32{maxExtentLen, 3}},
		"only one":                      {4096, true, []extent{{1 << 20, true, true}, {512, false, false}}, []uint32{4096, 3}},
		"more than 32 bits":             {1 << 31, false, []extent{{1 << 40, true, true}, {512, false, false}}, []uint32{maxExtentLen, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			a := newStatusReply(nil, tc.length, tc.one)
			for _, e := range tc.found {
				if !a.add(e.n, e.hole, e.zero) {
					break
				}
			}
			want := binary.BigEndian.AppendUint32(nil, allocationID)
			for _, v := range tc.want {
				want = binary.BigEndian.AppendUint32(want, v)
			}
			if got := a.payload(); !bytes.Equal(got, want) {
				t.Errorf("%x, want %x", got, want)
			}
		})
	}
}
