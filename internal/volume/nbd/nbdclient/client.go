// Package nbdclient implements a pipelined NBD client over a Unix socket. It is used for app
// volumes, tests and benchmarks.
//
// The NBD server must not import anything from this package. The client and the server then
// interoperate only if each follows the protocol specification.
package nbdclient

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"

	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// Options configures a connection.
type Options struct {
	// Export is the export name. The empty name selects the server's default.
	Export string
	// Simple disables structured replies. Client.Status needs structured replies, so that method is
	// unavailable when Simple is true.
	Simple bool
	// OldHandshake uses NBD_OPT_EXPORT_NAME alone, which implies Simple.
	OldHandshake bool
}

// Client is a connection to an NBD server. It is safe for concurrent use.
type Client struct {
	// Size is the size of the export in bytes. It and the following fields are announced by the
	// server.
	Size       int64
	Flags      uint16
	MinBlock   uint32
	MaxPayload uint32
	// Contexts reports whether Status can be used.
	Contexts bool

	nc         net.Conn
	r          *bufio.Reader
	structured bool
	received   sync.WaitGroup

	sendMu sync.Mutex
	header []byte
	out    net.Buffers

	mu      sync.Mutex
	cookie  uint64
	pending map[uint64]*Call
	err     error // set once the connection accepts no more calls
}

// Call is an NBD request.
type Call struct {
	Command proto.Command
	Flags   proto.CommandFlags
	Off     int64
	// Len is the length in bytes. For a read or write, it is set to the length of Data.
	Len int64
	// Data is the data to write, or the buffer for a read. It must not be accessed until the call
	// is done.
	Data []byte
	// Extents is the result of a block status request.
	Extents []Extent
	// Err is set when the call is done.
	Err error
	// Done is a channel on which the client sends the call once the call has completed. The channel
	// must have enough buffer capacity. It may be nil.
	Done chan *Call
}

// Extent is one element of a block status reply.
type Extent struct {
	Len   int64
	Flags uint32
}

// Error is an error returned by the server.
type Error struct {
	Errno   proto.Errno
	Message string
}

func (e *Error) Error() string { return fmt.Sprintf("NBD error %d: %s", e.Errno, e.Message) }

// Errno returns the error number of an *Error, or 0 for any other error.
func Errno(err error) proto.Errno {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Errno
	}
	return 0
}

// ErrClosed is returned after Close or Abort has been called.
var ErrClosed = errors.New("the NBD client was closed")

// Dial connects to the Unix socket at path and selects an export.
func Dial(ctx context.Context, path string, opts Options) (*Client, error) {
	c, err := connect(ctx, path, opts)
	if err != nil {
		return nil, err
	}
	c.received.Go(c.receive)
	return c, nil
}

// DialURI is like Dial for a URI of the form nbd+unix:///name?socket=path.
func DialURI(ctx context.Context, uri string) (*Client, error) {
	u, err := url.Parse(uri)
	if err != nil {
		return nil, err
	}
	return Dial(ctx, u.Query().Get("socket"), Options{Export: strings.TrimPrefix(u.Path, "/")})
}

// DialFile performs the handshake and returns the connection as a file, so that other code, such as
// the kernel's NBD driver, can take it over. It also returns the size and flags that the server
// announced.
func DialFile(ctx context.Context, path string, opts Options) (conn *os.File, size int64, flags uint16, err error) {
	c, err := connect(ctx, path, opts)
	if err != nil {
		return nil, 0, 0, err
	}
	defer c.nc.Close() // The returned file is a duplicate that the caller owns.
	if conn, err = c.nc.(*net.UnixConn).File(); err != nil {
		return nil, 0, 0, fmt.Errorf("dup the NBD connection's file descriptor: %w", err)
	}
	return conn, c.Size, c.Flags, nil
}

func connect(ctx context.Context, path string, opts Options) (*Client, error) {
	nc, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("connect to NBD server: %w", err)
	}
	c := &Client{nc: nc, r: bufio.NewReaderSize(nc, 64<<10), pending: make(map[uint64]*Call)}
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	err = c.handshake(opts)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = nc.Close()
		return nil, fmt.Errorf("NBD handshake: %w", err)
	}
	return c, nil
}

// Go starts a call without waiting for it. Any number of calls may be in flight.
func (c *Client) Go(call *Call) {
	if call.Command == proto.CmdRead || call.Command == proto.CmdWrite {
		call.Len = int64(len(call.Data))
	}
	call.Err, call.Extents = nil, nil
	c.mu.Lock()
	c.cookie++
	cookie := c.cookie
	err := c.err
	if err == nil {
		c.pending[cookie] = call
	}
	c.mu.Unlock()
	if err != nil {
		call.finish(err)
		return
	}
	if err := c.send(call, cookie); err != nil {
		// Closing the connection makes the receive goroutine fail the call.
		c.setErr(fmt.Errorf("send NBD request: %w", err))
		_ = c.nc.Close()
	}
}

func (c *Client) send(call *Call, cookie uint64) error {
	c.sendMu.Lock()
	defer c.sendMu.Unlock()
	c.header = proto.Request{
		Flags: call.Flags, Command: call.Command, Cookie: cookie,
		Off: uint64(call.Off), Len: uint32(call.Len),
	}.Append(c.header[:0])
	c.out = append(c.out[:0], c.header)
	if call.Command == proto.CmdWrite {
		c.out = append(c.out, call.Data)
	}
	rest := c.out
	_, err := rest.WriteTo(c.nc)
	return err
}

// Do starts a call and waits until it is done.
func (c *Client) Do(call *Call) error {
	call.Done = make(chan *Call, 1)
	c.Go(call)
	return (<-call.Done).Err
}

// ReadAt implements io.ReaderAt. It never returns a short read.
func (c *Client) ReadAt(p []byte, off int64) (int, error) {
	if err := c.Do(&Call{Command: proto.CmdRead, Data: p, Off: off}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteAt implements io.WriterAt.
func (c *Client) WriteAt(p []byte, off int64) (int, error) {
	if err := c.Do(&Call{Command: proto.CmdWrite, Data: p, Off: off}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Flush makes all completed writes durable.
func (c *Client) Flush() error { return c.Do(&Call{Command: proto.CmdFlush}) }

// Trim discards a range.
func (c *Client) Trim(off, length int64) error {
	return c.Do(&Call{Command: proto.CmdTrim, Off: off, Len: length})
}

// Zero fills a range with zeros.
func (c *Client) Zero(off, length int64) error {
	return c.Do(&Call{Command: proto.CmdWriteZeroes, Off: off, Len: length})
}

// Status returns the allocation status of a range.
func (c *Client) Status(off, length int64) ([]Extent, error) {
	call := &Call{Command: proto.CmdBlockStatus, Off: off, Len: length}
	err := c.Do(call)
	return call.Extents, err
}

// Close sends a disconnect request, and waits until the server has replied to the pending calls and
// closed the connection. Calls without a reply fail with ErrClosed.
func (c *Client) Close() error {
	c.setErr(ErrClosed)
	if err := c.send(&Call{Command: proto.CmdDisc}, 0); err != nil {
		_ = c.nc.Close()
	}
	c.received.Wait()
	return nil
}

// Abort closes the connection immediately. Pending calls fail with ErrClosed.
func (c *Client) Abort() {
	c.setErr(ErrClosed)
	_ = c.nc.Close()
	c.received.Wait()
}

// setErr makes all future calls fail. Only the first error is kept.
func (c *Client) setErr(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
}

func (call *Call) finish(err error) {
	call.Err = err
	if call.Done != nil {
		call.Done <- call
	}
}

// receive completes calls until the connection ends, then fails the rest.
func (c *Client) receive() {
	var err error
	for err == nil {
		err = c.receiveReply()
	}
	_ = c.nc.Close()
	c.setErr(fmt.Errorf("receive NBD reply: %w", err))
	c.mu.Lock()
	err = c.err
	calls := c.pending
	c.pending = nil
	c.mu.Unlock()
	for _, call := range calls {
		call.finish(err)
	}
}

func (c *Client) lookup(cookie uint64) (*Call, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.pending[cookie]
	if call == nil {
		return nil, fmt.Errorf("reply to unknown cookie %d", cookie)
	}
	return call, nil
}

func (c *Client) done(cookie uint64, call *Call, err error) {
	c.mu.Lock()
	delete(c.pending, cookie)
	c.mu.Unlock()
	call.finish(err)
}

func (c *Client) receiveReply() error {
	b, err := c.r.Peek(proto.SimpleReplySize)
	if err != nil {
		return err
	}
	switch magic := binary.BigEndian.Uint32(b); {
	case magic == proto.SimpleReplyMagic:
		errno, cookie := proto.Errno(binary.BigEndian.Uint32(b[4:])), binary.BigEndian.Uint64(b[8:])
		_, _ = c.r.Discard(proto.SimpleReplySize)
		return c.simpleReply(errno, cookie)
	case magic == proto.StructuredReplyMagic && c.structured:
		b, err := c.r.Peek(proto.StructuredReplySize)
		if err != nil {
			return err
		}
		chunk := chunk{
			flags: binary.BigEndian.Uint16(b[4:]), typ: binary.BigEndian.Uint16(b[6:]),
			cookie: binary.BigEndian.Uint64(b[8:]), length: int64(binary.BigEndian.Uint32(b[16:])),
		}
		_, _ = c.r.Discard(proto.StructuredReplySize)
		return c.structuredReply(chunk)
	default:
		return fmt.Errorf("invalid reply magic %#x", magic)
	}
}

func (c *Client) simpleReply(errno proto.Errno, cookie uint64) error {
	call, err := c.lookup(cookie)
	if err != nil {
		return err
	}
	if call.Command == proto.CmdRead && c.structured {
		return errors.New("simple reply to a read although structured replies were negotiated")
	}
	if errno != 0 {
		c.done(cookie, call, &Error{Errno: errno})
		return nil
	}
	if call.Command == proto.CmdRead {
		if _, err := io.ReadFull(c.r, call.Data); err != nil {
			return err
		}
	}
	c.done(cookie, call, nil)
	return nil
}

type chunk struct {
	flags, typ uint16
	cookie     uint64
	length     int64
}

func (c *Client) structuredReply(ch chunk) error {
	call, err := c.lookup(ch.cookie)
	if err != nil {
		return err
	}
	switch ch.typ {
	case proto.ReplyNone:
		if ch.length != 0 {
			return fmt.Errorf("invalid length %d for an empty chunk", ch.length)
		}
	case proto.ReplyOffsetData:
		err = c.dataChunk(call, ch.length)
	case proto.ReplyOffsetHole:
		err = c.holeChunk(call, ch.length)
	case proto.ReplyBlockStatus:
		err = c.statusChunk(call, ch.length)
	case proto.ReplyError, proto.ReplyErrorOffset:
		err = c.errorChunk(call, ch.length)
	default:
		err = fmt.Errorf("unknown chunk type %d", ch.typ)
	}
	if err != nil {
		return err
	}
	if ch.flags&proto.ReplyFlagDone != 0 {
		c.done(ch.cookie, call, call.Err)
	}
	return nil
}

func (c *Client) dataChunk(call *Call, length int64) error {
	var b [8]byte
	if length < int64(len(b))+1 {
		return fmt.Errorf("invalid data chunk length %d", length)
	}
	if _, err := io.ReadFull(c.r, b[:]); err != nil {
		return err
	}
	off, n := int64(binary.BigEndian.Uint64(b[:]))-call.Off, length-int64(len(b))
	if off < 0 || off+n > int64(len(call.Data)) {
		return errors.New("data chunk outside the requested range")
	}
	_, err := io.ReadFull(c.r, call.Data[off:off+n])
	return err
}

func (c *Client) holeChunk(call *Call, length int64) error {
	var b [12]byte
	if length != int64(len(b)) {
		return fmt.Errorf("invalid hole chunk length %d", length)
	}
	if _, err := io.ReadFull(c.r, b[:]); err != nil {
		return err
	}
	off, n := int64(binary.BigEndian.Uint64(b[:]))-call.Off, int64(binary.BigEndian.Uint32(b[8:]))
	if off < 0 || off+n > int64(len(call.Data)) {
		return errors.New("hole chunk outside the requested range")
	}
	clear(call.Data[off : off+n])
	return nil
}

func (c *Client) statusChunk(call *Call, length int64) error {
	if length < 12 || (length-4)%8 != 0 || length > 1<<20 {
		return fmt.Errorf("invalid block status chunk length %d", length)
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(c.r, b); err != nil {
		return err
	}
	for b = b[4:]; len(b) > 0; b = b[8:] {
		call.Extents = append(call.Extents, Extent{
			Len: int64(binary.BigEndian.Uint32(b)), Flags: binary.BigEndian.Uint32(b[4:]),
		})
	}
	return nil
}

func (c *Client) errorChunk(call *Call, length int64) error {
	if length < 6 || length > 6+proto.MaxString {
		return fmt.Errorf("invalid error chunk length %d", length)
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(c.r, b); err != nil {
		return err
	}
	n := int64(binary.BigEndian.Uint16(b[4:]))
	if n > length-6 {
		return fmt.Errorf("error message length %d exceeds chunk length %d", n, length)
	}
	call.Err = &Error{Errno: proto.Errno(binary.BigEndian.Uint32(b)), Message: string(b[6 : 6+n])}
	return nil
}
