package supervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/proc"
)

// conn is the supervisor's end of the connection to one daemon.
type conn struct {
	nc       *net.UnixConn
	guests   *guests
	services *proc.Services
	fdStore  *fdStore
	// ready is called when the daemon reports that it has started.
	ready   func()
	manager serviceManager

	sendMu sync.Mutex
}

// writeTimeout bounds how long the supervisor can block while writing a response to a hung daemon.
// Nothing else can block a goroutine that sends a response.
const writeTimeout = time.Second

// serve handles the daemon's requests until the connection closes. An invalid request closes it.
func (c *conn) serve(ctx context.Context) error {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	files := &fileReader{conn: c.nc}
	defer files.close()
	in := lines(files)
	for in.Scan() {
		r, err := parseRequest(in.Bytes())
		if err == nil && r.Op == opKeep {
			r.file, err = files.next()
		}
		if err != nil {
			_ = c.nc.Close()
			return err
		}
		do := c.begin(ctx, r)
		// Handle requests concurrently: a kill request waits for the guest to exit, and must not
		// delay a deadline extension.
		jobs.Go(do)
	}
	if err := in.Err(); err != nil {
		return fmt.Errorf("read daemon request: %w", err)
	}
	return nil
}

// begin handles the first part of a request, which must complete before the next request is read.
// It returns a function that handles the remainder. This preserves ordering: for example, a kill
// request that follows a start request always finds the guest.
func (c *conn) begin(ctx context.Context, r request) (rest func()) {
	if r.Op != opStart {
		return func() { c.handle(ctx, r) }
	}
	start, err := c.guests.Reserve(r.Process.ID)
	return func() {
		a := response{Seq: r.Seq}
		if err == nil {
			a.PID, err = start(*r.Process)
		}
		a.fail(err)
		c.send(a)
	}
}

func (c *conn) handle(ctx context.Context, r request) {
	a := response{Seq: r.Seq}
	var err error
	switch r.Op {
	case opReady:
		c.ready()
	case opDeadline:
		err = c.guests.extend(r.Until)
	case opKill:
		err = c.guests.Kill(ctx, r.ID)
	case opLimit:
		err = c.guests.Limit(r.ID, r.Limits)
	case opAbout:
		a.About = c.guests.about()
	case opKeep:
		err = c.fdStore.put(r.ID, r.file)
	case opLower:
		err = c.guests.lower(r.Until)
	case opPermit:
		err = c.guests.permit(r.Permits)
	case opResume:
		err = c.guests.resume(r.ID, r.Checked)
	case opGuests:
		a.Fenced, err = c.guests.describe()
	case opServices:
		a.Stopping = c.services.Set(r.Group, r.Services)
	case opStatus:
		c.manager.status(r.Serving, r.Text)
	case opExits:
		a.Exits = c.guests.Exits()
	case opDrop:
		c.fdStore.drop(r.ID)
	case opList:
		// Hold sendMu while listing the guests. Otherwise the daemon could receive a guest's exit
		// notification and then a stale list that still includes the guest.
		c.sendMu.Lock()
		defer c.sendMu.Unlock()
		a.Guests = c.guests.List()
		c.write(a)
		return
	}
	a.fail(err)
	c.send(a)
}

// send writes one response.
func (c *conn) send(a response) {
	c.sendMu.Lock()
	defer c.sendMu.Unlock()
	c.write(a)
}

// write is like send, but requires the caller to hold c.sendMu. If the response cannot be written,
// the connection is closed, and the daemon then exits.
func (c *conn) write(a response) {
	a.Next = time.Duration(c.guests.next.Load())
	line, err := json.Marshal(a)
	if err == nil {
		_ = c.nc.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err = c.nc.Write(append(line, '\n'))
	}
	if err != nil {
		_ = c.nc.Close()
	}
}
