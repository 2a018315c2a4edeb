package loopback

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

const timeout = 30 * time.Second // Detects hangs; not a performance bound.

// dialsEnv is the environment variable that makes the test binary act as the dialing helper
// process; see TestDials.
const dialsEnv = "ARGON_TEST_DIALS"

// open creates a cgroup v2 tree.
func open(t *testing.T) *cgroup.Tree {
	t.Helper()
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	var kept strings.Builder
	for line := range strings.Lines(string(mounts)) {
		if !strings.Contains(line, " - cgroup ") {
			kept.WriteString(line)
		}
	}
	tree, err := cgroup.Open(cgroup.Options{Name: fmt.Sprintf("argon-test-loopback-%d", os.Getpid()), Mounts: kept.String()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tree.Close)
	if !tree.Usable() {
		t.Skip("cgroups unavailable: ", tree.Describe())
	}
	return tree
}

// Processes in the cgroup cannot reach Argon's ports, or any loopback port except DNS, regardless
// of how the address is written. They can reach everything else. The filter applies to every UID,
// and also to processes that were already running. Processes outside the cgroup are unaffected.
func TestBlock(t *testing.T) {
	tree := open(t)
	if os.Geteuid() != 0 {
		t.Skip("requires root to load eBPF programs")
	}
	runtime.LockOSThread() // Never unlocked: the thread gets its own network namespace, where the ports are free.
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	g, err := tree.Create("a")
	if err != nil {
		t.Fatal(err)
	}
	defer g.Destroy()
	open := []string{
		"tcp 127.0.0.1:8000", "tcp 127.1.2.3:8000", "tcp 0.0.0.0:8000", "tcp [::1]:8000", "tcp [::]:8000", "tcp [::ffff:127.0.0.1]:8000",
		"udp 127.0.0.1:8000", "udp [::1]:8000", "sendto 127.0.0.1:8000", "sendto [::1]:8000", "sendto [::ffff:127.0.0.1]:8000",
		"udp 192.0.2.1:7444", "udp [2001:db8::1]:7444", "sendto 192.0.2.1:7444", "sendto [2001:db8::1]:7444", "sendto [::ffff:192.0.2.1]:7444",
		"tcp 192.0.2.1:7440", "tcp [2001:db8::1]:7441",
	}
	always := []string{
		"tcp 127.0.0.1:53", "tcp [::1]:53", "sendto 127.0.0.53:53", "sendto [::1]:53",
		"tcp 192.0.2.1:7444", "udp 192.0.2.1:7440", "tcp 192.0.2.1:8000", "udp [2001:db8::1]:8000", "tcp [::ffff:192.0.2.1]:8000", "udp 192.0.2.1:8000", "sendto 192.0.2.1:8000",
		"sendto [2001:db8::1]:8000",
	}
	all := slices.Concat(open, always)
	if got := refused(t, g, 0, all); len(got) > 0 {
		t.Fatalf("refused before Block: %q", got)
	}
	for range 2 { // The second call simulates a daemon restart.
		if err := Block(tree.Dirs(), Ports{TCP: []uint16{7440, 7441}, UDP: []uint16{7444}}); err != nil {
			t.Fatal(err)
		}
		if got := refused(t, g, 0, all); !slices.Equal(got, open) {
			t.Errorf("refused: %q\nwant: %q", got, open)
		}
	}
	onHosts := []string{"tcp 192.0.2.1:3300", "tcp [::ffff:192.0.2.1]:3300", "tcp [2001:db8::1]:3300"}
	elsewhere := []string{"tcp 192.0.2.2:3300", "tcp [::ffff:192.0.2.2]:3300", "tcp [2001:db8::2]:3300"}
	dials := slices.Concat(onHosts, elsewhere, []string{"tcp 192.0.2.1:8000"})
	for _, tc := range []struct {
		hosts []netip.Addr
		want  []string
	}{
		{nil, slices.Concat(onHosts, elsewhere)},
		{[]netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}, onHosts},
	} {
		if err := Block(tree.Dirs(), Ports{Storage: []uint16{3300}, StorageHosts: tc.hosts, StorageGroup: 1}); err != nil {
			t.Fatal(err)
		}
		if got := refused(t, g, 0, dials); !slices.Equal(got, tc.want) {
			t.Errorf("with the storage hosts %v, refused: %q\nwant: %q", tc.hosts, got, tc.want)
		}
	}
	if got := refused(t, nil, 0, all); len(got) > 0 {
		t.Errorf("refused outside the cgroup: %q", got)
	}
	if got := refused(t, g, unix.CLONE_NEWNET, all); len(got) > 0 {
		t.Errorf("refused in a separate network namespace: %q", got)
	}
}

func TestExemptRefusesPrivilegedSources(t *testing.T) {
	want := []string{"privileged 192.0.2.1:8000", "privileged [2001:db8::1]:8000"}
	dials := append([]string{"tcp 192.0.2.1:8000", "privileged 192.0.2.1:3300"}, want...)
	if got := refusedIfExempt(t, Ports{TrustsRoot: 8000}, dials); !slices.Equal(got, want) {
		t.Errorf("refused: %q", got)
	}
}

func TestExemptIgnoresTheStorageGroup(t *testing.T) {
	dials := []string{"tcp 192.0.2.1:6800"}
	if got := refusedIfExempt(t, Ports{Storage: []uint16{6800}, StorageGroup: int32(os.Getgid())}, dials); !slices.Equal(got, dials) {
		t.Errorf("refused: %q", got)
	}
}

// The test removes a socket's mark, to simulate a socket that the kernel has created.
func TestExemptMarksSocketsAsTheyConnect(t *testing.T) {
	if got := refusedIfExempt(t, Ports{}, []string{"unmarked 192.0.2.1:9", "unmarked [2001:db8::1]:9"}); len(got) > 0 {
		t.Errorf("refused: %q", got)
	}
}

func TestExemptReservesTheAddressesOfUserModeNICs(t *testing.T) {
	want := []string{"bind 127.64.0.1:9", "bind 127.127.255.1:9", "bind [::ffff:127.64.0.1]:9"}
	dials := append([]string{"bind 127.0.0.1:9", "bind 127.128.0.1:9", "bind [::1]:9", "bind 0.0.0.0:9"}, want...)
	if got := refusedIfExempt(t, Ports{}, dials); !slices.Equal(got, want) {
		t.Errorf("refused: %q", got)
	}
}

// refusedIfExempt is like refused, for a cgroup to which Exempt applies.
func refusedIfExempt(t *testing.T, ports Ports, dials []string) []string {
	tree := open(t)
	if os.Geteuid() != 0 {
		t.Skip("requires root to load eBPF programs")
	}
	g, err := tree.Create("a")
	if err != nil {
		t.Fatal(err)
	}
	defer g.Destroy()
	if err := Exempt(tree.Dirs().V2, ports, Ports{}, 1); err != nil {
		t.Fatal(err)
	}
	return refused(t, g, unix.CLONE_NEWNET, dials)
}

// Block returns an error if it cannot install the filter.
func TestBlockFailsWithoutCgroupV2(t *testing.T) {
	for _, d := range []cgroup.Dirs{{}, {V1: map[string]string{"memory": t.TempDir()}}, {V2: t.TempDir()}} {
		if Block(d, Ports{}) == nil {
			t.Errorf("%+v: Block succeeded, want an error", d)
		}
	}
}

// refused runs a helper process in g that attempts the given connections, and returns those that
// were rejected. The clone flags select new namespaces for the process.
func refused(t *testing.T, g *cgroup.Group, flags uintptr, dials []string) []string {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestDials$")
	cmd.Env = append(os.Environ(), dialsEnv+"="+strings.Join(dials, ","))
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: flags}
	run := cmd.Start
	if g != nil {
		run = func() error { return g.Start(cmd.SysProcAttr, cmd.Start) }
	}
	runtime.LockOSThread()
	err := run()
	runtime.UnlockOSThread()
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	var list []string
	for line := range strings.Lines(out.String()) {
		if dial, ok := strings.CutPrefix(line, "refused "); ok {
			list = append(list, strings.TrimSpace(dial))
		}
	}
	return list
}

// TestDials is the dialing helper process. It is skipped when run directly.
func TestDials(t *testing.T) {
	dials := os.Getenv(dialsEnv)
	if dials == "" {
		t.Skip("helper process for TestBlock")
	}
	for _, args := range []string{
		"link set lo up", "addr replace 192.0.2.1/24 dev lo",
		"addr replace 2001:db8::2/128 dev lo nodad", "addr replace 2001:db8::1/128 dev lo nodad",
	} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	// The kernel configures IPv6 addresses asynchronously.
	for deadline := time.Now().Add(timeout); errors.Is(try("udp", "[2001:db8::1]:9"), unix.ENETUNREACH); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for the IPv6 address")
		}
	}
	for _, port := range []int{8000, 3300, 7440, 7441, 7444, 53} {
		address := fmt.Sprintf(":%d", port)
		if !strings.Contains(dials, address) {
			continue
		}
		ln, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
	}
	for dial := range strings.SplitSeq(dials, ",") {
		kind, address, _ := strings.Cut(dial, " ")
		switch err := try(kind, address); {
		case errors.Is(err, unix.EPERM):
			fmt.Println("refused", dial)
		case err != nil:
			t.Errorf("%s: %v", dial, err)
		}
	}
}

// try connects, or sends from an unconnected socket. It uses raw system calls because package net
// would normalize some addresses.
func try(kind, address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	var number int
	if _, err := fmt.Sscan(port, &number); err != nil {
		return err
	}
	var to unix.Sockaddr
	family, ip := unix.AF_INET6, net.ParseIP(host)
	if strings.Contains(host, ":") {
		to = &unix.SockaddrInet6{Port: number, Addr: [16]byte(ip.To16())}
	} else {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Port: number, Addr: [4]byte(ip.To4())}
	}
	how := unix.SOCK_DGRAM
	if kind == "tcp" || kind == "privileged" {
		how = unix.SOCK_STREAM
	}
	fd, err := unix.Socket(family, how|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if kind == "privileged" {
		from := map[int]unix.Sockaddr{unix.AF_INET: &unix.SockaddrInet4{Port: 700}, unix.AF_INET6: &unix.SockaddrInet6{Port: 700}}
		if err := errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, from[family])); err != nil {
			return err
		}
	}
	switch kind {
	case "bind":
		return unix.Bind(fd, to)
	case "sendto":
		return unix.Sendto(fd, []byte("x"), 0, to)
	case "unmarked":
		return connectUnmarked(fd, to)
	}
	return unix.Connect(fd, to)
}

// connectUnmarked removes a socket's mark, and returns an error unless connecting restores it.
func connectUnmarked(fd int, to unix.Sockaddr) error {
	err := errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, 0), unix.Connect(fd, to))
	if mark, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK); err == nil && mark == 0 {
		return errors.New("the socket has no mark")
	}
	return err
}
