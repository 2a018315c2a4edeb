package rbd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	nbdproto "github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

const (
	// gatewayConnections sets the queue depth, because qemu-nbd handles 16 requests per connection.
	gatewayConnections = 4
	// exitTimeout is how long an idle gateway may take to close its image.
	exitTimeout = 3 * time.Second
	// maxZero is the length of the largest request that writes zeros. NBD lengths have 32 bits.
	maxZero = 1 << 30
)

// gateway is a qemu-nbd process that serves one image or snapshot. It has no cache, so a completed
// write is durable. It is safe for concurrent use.
type gateway struct {
	conns []*nbdclient.Client
	next  atomic.Uint32
	kill  context.CancelFunc
	// exited is closed once the process has exited and exitErr is set.
	exited  chan struct{}
	exitErr error
}

// openGateway starts a gateway and connects to it. The gateway is killed when ctx is done. The caller
// must close it.
func openGateway(ctx context.Context, dir string, i image) (*gateway, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory for RBD sockets: %w", err)
	}
	socket, err := filepath.Abs(filepath.Join(dir, fmt.Sprintf("%016x", rand.Uint64())))
	if err != nil {
		return nil, fmt.Errorf("resolve path of RBD socket: %w", err)
	}
	defer os.Remove(socket)
	running, kill := context.WithCancel(ctx)
	g := &gateway{kill: kill, exited: make(chan struct{})}
	go g.run(exec.CommandContext(running, "qemu-nbd", gatewayArgs(socket, i)...))
	if err := g.connect(ctx, socket); err != nil {
		kill()
		_ = g.close() // The connection error says more.
		return nil, fmt.Errorf("open RBD image %s: %w", i, err)
	}
	return g, nil
}

func gatewayArgs(socket string, i image) []string {
	escape := strings.NewReplacer(",", ",,").Replace
	options := fmt.Sprintf("driver=rbd,conf=%s,user=%s,pool=%s,image=%s",
		escape(i.client.Conf), escape(i.client.User), escape(i.client.Pool), escape(i.name))
	args := []string{"--socket", socket, "--shared", strconv.Itoa(gatewayConnections), "--cache=none", "--discard=unmap", "--image-opts"}
	if i.snapshot != "" {
		return append(args, "--read-only", options+",snapshot="+i.snapshot)
	}
	return append(args, options)
}

func (g *gateway) run(cmd *exec.Cmd) {
	defer close(g.exited)
	// The kernel sends the parent-death signal when the thread that started the child exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// The separate process group keeps a terminal's Ctrl-C from ending the gateway before its guest.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	_, g.exitErr = cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](g.exitErr); ok && exit.Exited() {
		g.exitErr = errors.New(cephcli.LastLine(exit.Stderr))
	}
}

func (g *gateway) connect(ctx context.Context, socket string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errTimeout)
	defer cancel()
	for len(g.conns) < gatewayConnections {
		if conn, err := nbdclient.Dial(ctx, socket, nbdclient.Options{Simple: true}); err == nil {
			g.conns = append(g.conns, conn)
			continue
		}
		select {
		case <-time.After(5 * time.Millisecond):
		case <-g.exited:
			return g.failure()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// failure describes an unexpected exit. The process must have exited.
func (g *gateway) failure() error { return cmp.Or(g.exitErr, errors.New("qemu-nbd exited")) }

// do executes a request and waits for it. It does not call r.Done.
func (g *gateway) do(r *volume.Request) error {
	conn := g.conns[g.next.Add(1)%gatewayConnections]
	switch r.Op {
	case volume.OpRead:
		return conn.Do(&nbdclient.Call{Command: nbdproto.CmdRead, Off: r.Off, Data: r.Data})
	case volume.OpWrite:
		return conn.Do(&nbdclient.Call{Command: nbdproto.CmdWrite, Off: r.Off, Data: r.Data})
	case volume.OpFlush:
		return conn.Flush()
	}
	// A trimmed range must read as zeros, which RBD's discard does not guarantee.
	for part := range volume.SplitRanges([]volume.Range{{Start: r.Off, End: r.Off + r.Len}}, maxZero) {
		if err := conn.Zero(part.Start, part.Len()); err != nil {
			return err
		}
	}
	return nil
}

// read fills p from offset off. Bytes beyond the end of the image read as zeros, as they would
// after a resize.
func (g *gateway) read(p []byte, off int64) error {
	n := max(0, min(int64(len(p)), g.conns[0].Size-off))
	if clear(p[n:]); n == 0 {
		return nil
	}
	return g.do(&volume.Request{Op: volume.OpRead, Off: off, Len: n, Data: p[:n]})
}

// close ends the gateway. It returns nil only if the process completed its requests and closed the
// image, which qemu-nbd does when its last client disconnects.
func (g *gateway) close() error {
	defer g.kill()
	defer time.AfterFunc(exitTimeout, g.kill).Stop()
	for _, conn := range g.conns {
		_ = conn.Close() // never fails
	}
	<-g.exited
	return g.exitErr
}
