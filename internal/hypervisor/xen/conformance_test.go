package xen

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/hypervisortest"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/fence"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/shim"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

var guestImage = flag.String("guest", "", "the path of the image that harness.XenImage builds")

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "shim" {
		fmt.Println(shim.Main(context.Background(), os.Args[2], slog.Default()))
		os.Exit(1)
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runner runs processes in cgroups and reports them to the fence, as the supervisor does.
type runner struct {
	*proc.Processes
	fence *fence.Fence
	mu    sync.Mutex
}

func newRunner(t *testing.T) *runner {
	groups, err := cgroup.Open(cgroup.Options{Name: "xen-test"})
	must(t, err)
	r, thread := &runner{}, proc.NewThread()
	r.fence, err = fence.Start(t.Context(), slog.Default())
	must(t, err)
	r.Processes = proc.New(proc.Options{
		Thread: thread, Tree: groups, Env: os.Environ(), Log: slog.New(slog.DiscardHandler),
		Allowed: func() error { return nil }, OnExit: func(proc.Exit) { r.publish() },
	})
	t.Cleanup(func() {
		r.Close()
		r.fence.Close()
		thread.Close()
		groups.Close()
	})
	return r
}

func (r *runner) publish() {
	r.mu.Lock()
	defer r.mu.Unlock()
	until := map[string]time.Duration{}
	for _, p := range r.Processes.List() {
		until[ProcessPrefix+p.ID] = boottime.Forever
	}
	r.fence.SetDeadlines(until)
}

func (r *runner) Start(_ context.Context, p proc.Process) (int, error) {
	start, err := r.Reserve(p.ID)
	if err != nil {
		return 0, err
	}
	defer r.publish()
	return start(p)
}

func (r *runner) List(context.Context) ([]proc.Running, error)       { return r.Processes.List(), nil }
func (r *runner) Limit(context.Context, string, cgroup.Limits) error { return proc.ErrCannotLimit }

func (r *runner) Exit(id string) *proc.Exit {
	var exits proc.Exits
	for _, e := range r.Exits() {
		exits.Add(e)
	}
	return exits.Find(id)
}

// serveImage serves a copy of the guest's disk over NBD, and returns the socket.
func serveImage(t *testing.T) string {
	content, err := os.ReadFile(*guestImage)
	must(t, err)
	disk, written := volumetest.New(int64(len(content)), 1), make(chan error, 1)
	disk.Submit(&volume.Request{Op: volume.OpWrite, Len: int64(len(content)), Data: content, Done: func(err error) { written <- err }})
	must(t, <-written)
	socket := filepath.Join(t.TempDir(), "disk.nbd")
	server, err := nbd.Serve(context.Background(), nbd.Options{SocketPath: socket, Device: disk, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { _, _ = server.Close(), disk.Close() })
	return socket
}

// TestConformance runs the conformance suite in each mode. It must run in dom0.
func TestConformance(t *testing.T) {
	if !IsDom0() {
		t.Skip("requires a Xen dom0")
	}
	socket := serveImage(t)
	for _, mode := range []argonv1.XenMode{hardware.XenPV, hardware.XenPVH, hardware.XenHVM} {
		t.Run(record.FormatEnum(mode), func(t *testing.T) { conforms(t, mode, socket) })
	}
}

func conforms(t *testing.T, mode argonv1.XenMode, socket string) {
	root, veths := t.TempDir(), 0
	o := Options{
		Runner: newRunner(t), RunnerPID: os.Getpid(), Shim: []string{"/proc/self/exe", "shim"},
		Dir: func(id string) string { return filepath.Join(root, id) }, SpoolDir: root, HelperDir: root, Log: slog.Default(),
	}
	defer func() { // A guest can fill QEMU's log.
		if logs, _ := filepath.Glob("/var/log/xen/qemu-dm-*"); len(logs) > 0 {
			t.Errorf("logs were left outside the guests' directories: %v", logs)
		}
	}()
	hypervisortest.Run(t, hypervisortest.Options{
		NoDiskLimits: true, BootMessage: "boot, counter was",
		Open: func() (hypervisor.Hypervisor, func()) {
			h, err := New(t.Context(), o)
			must(t, err)
			return h, h.Close
		},
		Spec: func(id string) hypervisor.Spec {
			veths++
			veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprint("host", veths)}, PeerName: fmt.Sprint("guest", veths)}
			must(t, errors.Join(netlink.LinkAdd(veth), os.MkdirAll(o.Dir(id), 0o700)))
			t.Cleanup(func() { _ = netlink.LinkDel(veth) })
			s := hypervisor.Spec{
				ID: id, Name: "test", Dir: o.Dir(id), CPUs: 1, MemoryBytes: 160 << 20, Model: hypervisor.Model{XenMode: mode},
				Disks:    []hypervisor.Disk{{Socket: socket}},
				Networks: []hypervisor.Network{{Kind: hypervisor.Veth, End: veth.PeerName, MAC: "52:54:00:00:00:01"}},
			}
			if mode == hardware.XenHVM { // Nested in an emulator, the BIOS takes minutes to read a kernel.
				s.Kernel = hypervisor.Kernel{Path: *guestImage + ".kernel", Initrd: *guestImage + ".initrd", CommandLine: "console=ttyS0 quiet no_timer_check mitigations=off nokaslr cryptomgr.notests"}
			}
			return s
		},
		Connect: func(_ hypervisor.Guest, dir string) (net.Conn, error) {
			return net.Dial("unix", hypervisor.IncomingSocket(dir))
		},
	})
}
