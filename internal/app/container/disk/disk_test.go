package disk_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// TestMain also acts as the FUSE server process.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "serve" {
		// Have the kernel kill this process when its parent dies. Otherwise a killed test would
		// leave behind a file system that hangs forever.
		if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
		defer stop()
		if err := disk.Serve(ctx, os.Args[2], os.Args[3], slog.New(slog.NewTextHandler(os.Stderr, nil))); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

const (
	size  = 64 << 20
	owner = "argon-disk-test"
)

// testVolume is a volume on an NBD socket whose server can be restarted.
type testVolume struct {
	device  *volumetest.MemDevice
	socket  string
	server  *nbd.Server
	clients *trackingListener
	// devices is nil if the kernel has no NBD support.
	devices *nbddevice.Devices
}

func newVolume(t testing.TB) *testVolume {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting requires root")
	}
	devices, noNBD := nbddevice.Open(owner)
	for _, path := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(path); err != nil && noNBD != nil {
			t.Skipf("needs %s", path)
		}
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		t.Skip("needs mkfs.ext4")
	}
	// Use a private mount namespace, which is released with the test's thread.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
	v := &testVolume{device: volumetest.New(size, 1), socket: filepath.Join(t.TempDir(), "nbd"), devices: devices}
	v.startServer(t)
	t.Cleanup(func() {
		v.stopServer(t)
		_ = v.device.Close()
		if devices != nil {
			_ = devices.Close()
		}
	})
	return v
}

func (v *testVolume) startServer(t testing.TB) {
	t.Helper()
	l, err := nbd.Listen(t.Context(), v.socket)
	if err != nil {
		t.Fatal(err)
	}
	v.clients = &trackingListener{Listener: l}
	v.server, err = nbd.Serve(context.Background(), nbd.Options{Device: v.device, Listener: v.clients, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
}

// trackingListener records accepted connections so that a test can close them.
type trackingListener struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func (c *trackingListener) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conns = append(c.conns, conn)
	return conn, err
}

// closeConns closes all connections, even those with requests in flight.
func (c *trackingListener) closeConns() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		if conn != nil { // nil if Accept failed
			_ = conn.Close()
		}
	}
	c.conns = nil
}

func (v *testVolume) stopServer(t testing.TB) {
	t.Helper()
	if err := v.server.Close(); err != nil {
		t.Error(err)
	}
}

func (v *testVolume) options(t testing.TB) disk.Options {
	return disk.Options{Source: v.socket, Serve: []string{"/proc/self/exe", "serve"}, Devices: v.devices, At: filepath.Join(t.TempDir(), "at"), Log: os.Stderr}
}

func (v *testVolume) mount(t testing.TB) (*disk.Disk, string) {
	t.Helper()
	o := v.options(t)
	d, err := disk.Mount(o)
	if err != nil {
		t.Fatal(err)
	}
	mounts, err := os.ReadFile("/proc/thread-self/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); f[1] == o.At && strings.HasPrefix(f[0], "/dev/nbd") != (v.devices != nil) {
			t.Errorf("mounted from unexpected device %s", f[0])
		}
	}
	return d, o.At
}

// A volume is formatted once and keeps its files across remounts and restarts of the NBD server.
func TestMount(t *testing.T) {
	v := newVolume(t)
	d, at := v.mount(t)
	if entries, err := os.ReadDir(at); err != nil || len(entries) > 0 {
		t.Errorf("new volume: entries = %v, err = %v; want none", entries, err)
	}
	data := bytes.Repeat([]byte("argon"), 2_000_000)
	v.stopServer(t)
	var serving atomic.Bool
	var again sync.WaitGroup
	again.Go(func() {
		time.Sleep(100 * time.Millisecond)
		serving.Store(true)
		v.startServer(t)
	})
	write(t, filepath.Join(at, "a"), data)
	if !serving.Load() {
		t.Error("write completed while the volume was not served")
	}
	again.Wait()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, at = v.mount(t)
	if got, err := os.ReadFile(filepath.Join(at, "a")); err != nil || !bytes.Equal(got, data) {
		t.Errorf("content differs after remount: read %d bytes, err = %v", len(got), err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// Requests that are in flight when a connection breaks still complete.
func TestConnectionLoss(t *testing.T) {
	v := newVolume(t)
	want := bytes.Repeat([]byte("argon"), 600_000)
	d, at := v.mount(t)
	v.device.Stall()
	var cutting sync.WaitGroup
	cutting.Go(func() {
		v.device.AwaitWaiting(1)
		v.clients.closeConns()
		v.device.Resume()
	})
	write(t, filepath.Join(at, "a"), want)
	cutting.Wait()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, at = v.mount(t)
	if got, err := os.ReadFile(filepath.Join(at, "a")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("content differs after remount: read %d bytes, err = %v", len(got), err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// write writes and syncs a file.
func write(t *testing.T, path string, data []byte) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(data); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
}

// Deleted files use no space on the volume after a trim.
func TestTrim(t *testing.T) {
	v := newVolume(t)
	d, at := v.mount(t)
	path, data := filepath.Join(at, "a"), bytes.Repeat([]byte("argon"), 200_000)
	write(t, path, data)
	if !bytes.Contains(v.device.Bytes(), data[:4000]) {
		t.Fatal("data was not written to the volume")
	}
	dir, err := os.Open(at)
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(os.Remove(path), dir.Sync())
	all := struct{ start, length, least uint64 }{length: size}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), fitrim, uintptr(unsafe.Pointer(&all))); errno != 0 {
		err = errors.Join(err, errno)
	}
	if err := errors.Join(err, dir.Close(), d.Close()); err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(v.device.Bytes(), data[:4000]) {
		t.Error("data is still on the volume after the trim")
	}
}

// fitrim is FITRIM of linux/fs.h.
const fitrim = 0xc0185879

// Synced data survives a power failure, and the file system is repaired.
func TestPowerCut(t *testing.T) {
	v := newVolume(t)
	for i := range 3 {
		d, at := v.mount(t)
		for j := range i {
			if got, err := os.ReadFile(filepath.Join(at, fmt.Sprint(j))); err != nil || string(got) != strings.Repeat("x", 100_000) {
				t.Errorf("after %d power failures, file %d has %d bytes, err = %v", i, j, len(got), err)
			}
		}
		write(t, filepath.Join(at, fmt.Sprint(i)), bytes.Repeat([]byte("x"), 100_000))
		if err := os.WriteFile(filepath.Join(at, "lost"), make([]byte, 1000), 0o600); err != nil {
			t.Fatal(err)
		}
		kill(t, d)
		v.device.PowerCut()
	}
}

// kill removes the volume's device, as happens when a container is killed, and releases the
// remaining resources.
func kill(t *testing.T, d *disk.Disk) {
	t.Helper()
	if err := nbddevice.Release(owner); err != nil {
		t.Fatal(err)
	}
	for _, pid := range children(t) {
		if err := unix.Kill(pid, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	<-d.Gone()
	_ = d.Close() // may fail because dirty data cannot be written
}

func children(t *testing.T) []int {
	t.Helper()
	data, err := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/children", unix.Gettid()))
	if err != nil {
		t.Fatal(err)
	}
	var pids []int
	for word := range strings.FieldsSeq(string(data)) {
		pid, err := strconv.Atoi(word)
		if err != nil {
			t.Fatal(err)
		}
		pids = append(pids, pid)
	}
	return pids
}

// A volume with data at any offset is never formatted.
func TestNotEmpty(t *testing.T) {
	v := newVolume(t)
	r := &volume.Request{Op: volume.OpWrite, Off: size - volume.SectorSize, Len: volume.SectorSize, Data: bytes.Repeat([]byte{1}, volume.SectorSize)}
	done := make(chan error)
	r.Done = func(err error) { done <- err }
	v.device.Submit(r)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	before := v.device.Bytes()
	if _, err := disk.Mount(v.options(t)); err == nil || !strings.Contains(err.Error(), "refusing to format") {
		t.Errorf("got %v", err)
	}
	if !bytes.Equal(before, v.device.Bytes()) {
		t.Error("volume was modified")
	}
}

// An interrupted format is repeated.
func TestInterruptedFormat(t *testing.T) {
	v := newVolume(t)
	var writes atomic.Int32
	v.device.SetHook(func(r *volume.Request) error {
		if r.Op == volume.OpWrite {
			if writes.Add(1) > 5 {
				return errors.New("injected write failure")
			}
		}
		return nil
	})
	if _, err := disk.Mount(v.options(t)); err == nil || writes.Load() <= 5 {
		t.Fatalf("format was not interrupted: err = %v", err)
	}
	v.device.SetHook(nil)
	d, _ := v.mount(t)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

// Mounting a grown volume expands its file system if the host allows that. Otherwise the failure is
// logged and the mount still succeeds.
func TestGrown(t *testing.T) {
	v := newVolume(t)
	capacity := func() (bytes uint64, logged string) {
		var log strings.Builder
		o := v.options(t)
		o.Log = &log
		d, err := disk.Mount(o)
		if err != nil {
			t.Fatal(err)
		}
		var about unix.Statfs_t
		if err := unix.Statfs(o.At, &about); err != nil {
			t.Fatal(err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		return about.Blocks * uint64(about.Bsize), log.String()
	}
	before, _ := capacity()
	v.device.Grow(2 * size)
	after, logged := capacity()
	if capability.SysResource() && after < before*3/2 || !capability.SysResource() && !strings.Contains(logged, "failed to grow") {
		t.Errorf("capacity went from %d to %d bytes; log: %s", before, after, logged)
	}
}

// A mounted volume can be expanded online.
func TestGrowsInUse(t *testing.T) {
	v := newVolume(t)
	o := v.options(t)
	d, err := disk.Mount(o)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	capacity := func() uint64 {
		var about unix.Statfs_t
		if err := unix.Statfs(o.At, &about); err != nil {
			t.Fatal(err)
		}
		return about.Blocks * uint64(about.Bsize)
	}
	before := capacity()
	if err := d.Grow(2 * size); err == nil {
		t.Error("Grow succeeded beyond the volume's size")
	}
	v.device.Grow(2 * size)
	err = d.Grow(2 * size)
	if after := capacity(); capability.SysResource() && (err != nil || after < before*3/2) || !capability.SysResource() && err == nil {
		t.Errorf("capacity went from %d to %d bytes, err = %v", before, after, err)
	}
}

// Grow returns an error if the file system's resize tool fails.
func TestGrowReportsFailure(t *testing.T) {
	v := newVolume(t)
	d, err := disk.Mount(v.options(t))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "resize2fs"), []byte("#!/bin/sh\nexit 1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	v.device.Grow(2 * size)
	if err := d.Grow(2 * size); err == nil || !strings.Contains(err.Error(), "grow the ext4 file system") {
		t.Errorf("Grow = %v, want the failure of resize2fs", err)
	}
}

// A volume can be formatted with XFS, and keeps its files across remounts.
func TestXFS(t *testing.T) {
	if _, err := exec.LookPath("mkfs.xfs"); err != nil {
		t.Skip("needs mkfs.xfs")
	}
	v := newVolume(t)
	v.device.Grow(400 << 20) // mkfs.xfs rejects smaller devices
	var at string
	for range 2 {
		o := v.options(t)
		o.FileSystem = "xfs"
		d, err := disk.Mount(o)
		if err != nil {
			t.Fatal(err)
		}
		if at == "" {
			write(t, filepath.Join(o.At, "a"), []byte("kept"))
		}
		at = o.At
		var about unix.Statfs_t
		if err := unix.Statfs(at, &about); err != nil || about.Type != unix.XFS_SUPER_MAGIC {
			t.Errorf("file system type = %x, err = %v; want XFS", about.Type, err)
		}
		if got, err := os.ReadFile(filepath.Join(at, "a")); string(got) != "kept" {
			t.Errorf("got content %q, err = %v", got, err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// The size parsed from a superblock matches the size that mkfs created.
func TestSize(t *testing.T) {
	path := filepath.Join(t.TempDir(), "disk")
	for _, program := range []string{"mkfs.ext4", "mkfs.xfs"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs ", program)
		}
		const size = 400 << 20
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command(program, "-q", path).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if got, err := disk.FileSystemSize(path); err != nil || got != size {
			t.Errorf("%s: %d bytes, %v", program, got, err)
		}
	}
}
