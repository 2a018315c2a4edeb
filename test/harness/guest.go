package harness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
)

// TinyImage builds the guest that counts, once, and returns its path.
func TinyImage(t testing.TB) string {
	t.Helper()
	return build(t, "tiny.sh", "tiny.img")
}

// UEFIImage builds the guest that counts as UEFI boots it, and returns its path.
func UEFIImage(t testing.TB) string {
	t.Helper()
	return build(t, "uefi.sh", "uefi.img", TinyImage(t))
}

// DebianImage builds a Debian system with cloud-init, the guest agent, an SSH
// server and PostgreSQL, and returns its path.
func DebianImage(t testing.TB) string {
	t.Helper()
	return build(t, "debian.sh", "debian.img")
}

// FioImage builds a Debian that runs what it is told at its serial port, and has fio.
func FioImage(t testing.TB) string {
	t.Helper()
	return build(t, "fio.sh", "fio.img")
}

// OldDebianImage builds one that knows of no virtual machines. root logs in with the key in a file.
func OldDebianImage(t testing.TB) (image, key string) {
	t.Helper()
	image = build(t, "debian.sh", "old-debian.img", "old")
	return image, image + ".key"
}

// DebianInstallerCD builds a CD of Debian's own installer, which asks a mirror at a host and port.
func DebianInstallerCD(t testing.TB, mirror string) string {
	t.Helper()
	return build(t, "debian-installer.sh", "debian-installer.iso", mirror)
}

// PostgresImage builds an image of a program, PostgreSQL, and returns its path. What it runs is
// /serve, as the user postgres, with a volume at /data.
func PostgresImage(t testing.TB) string {
	t.Helper()
	return build(t, "postgres.sh", "postgres.tar")
}

// Kernel unpacks a kernel for machines of programs, once, and returns the folder that has it as a
// server's root has one.
func Kernel(t testing.TB) string {
	t.Helper()
	return build(t, "kernel.sh", "kernel")
}

// InstallerCD builds, or finds, a CD that installs the tiny guest as systems are that know of no virtual
// machines. It boots from the disk afterwards.
func InstallerCD(t testing.TB) string {
	t.Helper()
	return build(t, "installer.sh", "installer.iso")
}

func build(t testing.TB, script, name string, args ...string) string {
	t.Helper()
	image := filepath.Join(Root(t), "build", name)
	buildGuest(t, script, image, args...)
	return image
}

// buildGuest runs a script of test/guest. Each of them leaves what it has made before as it is.
func buildGuest(t testing.TB, script, image string, args ...string) {
	t.Helper()
	root := Root(t)
	cmd := exec.Command(filepath.Join(root, "test", "guest", script), append([]string{image}, args...)...)
	cmd.Dir = root
	if err := Make(image, cmd); err != nil {
		t.Fatal(err)
	}
}

// watchInterval is shorter than one count of the guest. Each request costs an emulated guest a fork.
const watchInterval = 50 * time.Millisecond

// Watcher asks a counting guest for its count all the time, through the
// published port on several servers, and keeps what was acknowledged: a count
// that the guest told was on its disk, fsynced, before.
type Watcher struct {
	cluster *devcluster.Cluster
	urls    []string
	http    *http.Client
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu      sync.Mutex
	seen    []counter.Report
	highest uint64
	wrong   error
}

// Watch begins to ask; it ends with the test.
func (c *Cluster) Watch(port int, servers ...*devcluster.Server) *Watcher {
	ctx, cancel := context.WithCancel(context.Background())
	w := &Watcher{cluster: c.Cluster, cancel: cancel}
	for _, s := range servers {
		w.urls = append(w.urls, guestURL(s, port))
	}
	w.http = c.guestClient()
	w.wg.Go(func() { w.loop(ctx) })
	c.T.Cleanup(w.Stop)
	return w
}

// guestURL is where a guest answers whose port is published on a server.
func guestURL(s *devcluster.Server, port int) string {
	return "http://" + net.JoinHostPort(s.Address, fmt.Sprint(port)) + "/"
}

// guestClient connects anew for each question: the guest may be elsewhere.
func (c *Cluster) guestClient() *http.Client {
	return &http.Client{
		Timeout:   5 * time.Second,
		Transport: &http.Transport{DialContext: c.DialContext, DisableKeepAlives: true},
	}
}

// Stop ends the asking.
func (w *Watcher) Stop() {
	w.cancel()
	w.wg.Wait()
}

func (w *Watcher) loop(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		r, err := counter.Ask(ctx, w.http, w.urls[n%len(w.urls)])
		if err == nil {
			w.note(r)
		}
		select {
		case <-ctx.Done():
		case <-time.After(watchInterval):
		}
	}
}

// note checks that the count never goes back, and that a boot finds on its disk
// what was told before it.
func (w *Watcher) note(r counter.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r.Count < w.highest && w.wrong == nil {
		w.wrong = fmt.Errorf("the guest says %d in boot %s, after it had acknowledged %d", r.Count, r.Boot, w.highest)
	}
	if n := len(w.seen); n > 0 && w.seen[n-1].Boot != r.Boot && r.Found < w.highest && w.wrong == nil {
		w.wrong = fmt.Errorf("the guest found %d in boot %s, after it had acknowledged %d", r.Found, r.Boot, w.highest)
	}
	w.highest = max(w.highest, r.Count)
	w.seen = append(w.seen, r)
}

// Highest is the highest count acknowledged so far.
func (w *Watcher) Highest() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.highest
}

// Last is the newest answer; ok is false when there is none.
func (w *Watcher) Last() (r counter.Report, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.seen) == 0 {
		return r, false
	}
	return w.seen[len(w.seen)-1], true
}

// Reports are all answers.
func (w *Watcher) Reports() []counter.Report {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]counter.Report(nil), w.seen...)
}

// Err is set when an acknowledged count was lost.
func (w *Watcher) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.wrong
}

// Boots are the boots that answered, in order; an error if one answered after
// a later one had: two copies ran.
func (w *Watcher) Boots() ([]string, error) {
	var boots []string
	for _, s := range w.Reports() {
		for i, b := range boots {
			if b == s.Boot && i != len(boots)-1 {
				return boots, errors.New("boot " + b + " answered after a later one: two copies of the machine ran")
			}
		}
		if len(boots) == 0 || boots[len(boots)-1] != s.Boot {
			boots = append(boots, s.Boot)
		}
	}
	return boots, nil
}
