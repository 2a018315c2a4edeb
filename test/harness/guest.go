package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// TinyImage returns the path of the minimal test guest image, whose guest increments a counter on
// its disk. It builds the image if necessary.
func TinyImage(t testing.TB) string {
	t.Helper()
	return build(t, "tiny.sh", "tiny.img")
}

// NFSImage returns the path of a variant of the tiny guest that has the kernel's NFS client and the
// program in test/guest/ledger.
func NFSImage(t testing.TB) string {
	t.Helper()
	return build(t, "tiny.sh", "nfs.img", "nfs")
}

// Debian13NFSImage is like NFSImage, but has the kernel of Debian 13 on any host.
func Debian13NFSImage(t testing.TB) string {
	t.Helper()
	return build(t, "tiny.sh", "nfs-trixie.img", "nfs", "trixie")
}

// XenImage returns the path of a variant of the tiny guest that boots under both Xen and QEMU. With
// the suffixes ".kernel", ".initrd" and ".ext4", the path names its boot files and a disk without a
// partition table.
func XenImage(t testing.TB) string {
	t.Helper()
	return build(t, "tiny.sh", "xen.img", "xen")
}

// ForeignImage returns the path of the tiny guest for another architecture. With the suffixes
// ".kernel" and ".initrd", the path names its boot files.
func ForeignImage(t testing.TB, architecture string) string {
	t.Helper()
	return build(t, "foreign.sh", architecture+".img", architecture)
}

// ShareClientImage returns the path of a Debian image with the NFS client, the program in
// test/guest/ledger, fio, stress-ng, git and SQLite. The guest runs a shell on its console.
func ShareClientImage(t testing.TB) string {
	t.Helper()
	return build(t, "share-client.sh", "share-client.img")
}

// UEFIImage builds the UEFI variant of the minimal test guest image (see TinyImage) and returns its
// path.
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

// XenDebianImage returns the path of a Debian image with cloud-init that boots with PV GRUB.
func XenDebianImage(t testing.TB) string {
	t.Helper()
	return build(t, "debian.sh", "xen-debian.img", "xen")
}

// FioImage builds a Debian image that has fio and runs commands received on its serial port.
func FioImage(t testing.TB) string {
	t.Helper()
	return build(t, "fio.sh", "fio.img")
}

// OldDebianImage builds a Debian image without paravirtual drivers. It also returns the path of
// root's SSH key.
func OldDebianImage(t testing.TB) (image, key string) {
	t.Helper()
	image = build(t, "debian.sh", "old-debian.img", "old")
	return image, image + ".key"
}

// DebianInstallerCD builds a CD with the Debian installer, configured to use the mirror at the
// given host and port.
func DebianInstallerCD(t testing.TB, mirror string) string {
	t.Helper()
	return build(t, "debian-installer.sh", "debian-installer.iso", mirror)
}

// PostgresImage builds a PostgreSQL app image and returns its path. The image runs /serve as the
// user postgres and expects a volume at /data.
func PostgresImage(t testing.TB) string {
	t.Helper()
	return build(t, "postgres.sh", "postgres.tar")
}

// SystemContainerImage builds a root file system archive of Debian 13 with systemd, sshd and PostgreSQL.
func SystemContainerImage(t testing.TB) string {
	t.Helper()
	return build(t, "system-container.sh", "system-container.tar")
}

// Kernel unpacks a kernel for machines that boot app images, if necessary. It returns a directory
// that is laid out like a server's root file system.
func Kernel(t testing.TB) string {
	t.Helper()
	return build(t, "kernel.sh", "kernel")
}

// InstallerCD builds an installation CD for the minimal test guest, if necessary. The CD behaves
// like the installer of an operating system without paravirtual drivers. After the installation,
// the guest boots from its disk.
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

// buildGuest runs a script in test/guest. The scripts leave existing output unchanged.
func buildGuest(t testing.TB, script, image string, args ...string) {
	t.Helper()
	root := Root(t)
	cmd := exec.Command(filepath.Join(root, "test", "guest", script), append([]string{image}, args...)...)
	cmd.Dir = root
	if err := Make(image, cmd); err != nil {
		t.Fatal(err)
	}
}

// defaultWatchInterval is how often a Watcher polls the guest. It is slightly shorter than the
// interval at which the guest increments its counter. Polling faster would be costly, because the
// emulated guest forks a process for each request.
const defaultWatchInterval = 50 * time.Millisecond

// Watcher continuously polls the counter of a test guest, through the guest's published port on
// several servers, and records the values. A reported value counts as acknowledged, because the
// guest fsyncs each value to its disk before reporting it.
type Watcher struct {
	cluster *devcluster.Cluster
	urls    []string
	http    *http.Client
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu      sync.Mutex
	seen    []counter.Report
	highest uint64
	err     error
	// advanced is when highest last increased, and longestPause is the longest time between two
	// increases.
	advanced     time.Time
	longestPause time.Duration
}

// Watch starts a Watcher that runs until the test ends.
func (c *Cluster) Watch(port int, servers ...*devcluster.Server) *Watcher {
	return c.WatchPage(port, "", servers...)
}

// WatchPage is like Watch for a counter that is served at another path, such as "count" in the test
// app.
func (c *Cluster) WatchPage(port int, page string, servers ...*devcluster.Server) *Watcher {
	ctx, cancel := context.WithCancel(context.Background())
	w := &Watcher{cluster: c.Cluster, cancel: cancel}
	for _, s := range servers {
		w.urls = append(w.urls, guestURL(s, port)+page)
	}
	w.http = c.guestClient()
	w.wg.Go(func() { w.loop(ctx, cmp.Or(c.WatchInterval, defaultWatchInterval)) })
	c.T.Cleanup(w.Stop)
	return w
}

// guestURL returns the URL of a guest's port as published on a server.
func guestURL(s *devcluster.Server, port int) string {
	return "http://" + net.JoinHostPort(s.Address, fmt.Sprint(port)) + "/"
}

// guestClient returns a client that opens a new connection for each request, because the guest may
// have moved.
func (c *Cluster) guestClient() *http.Client {
	return &http.Client{
		Timeout:   5 * time.Second,
		Transport: &http.Transport{DialContext: c.DialContext, DisableKeepAlives: true},
	}
}

// Stop stops polling.
func (w *Watcher) Stop() {
	w.cancel()
	w.wg.Wait()
}

func (w *Watcher) loop(ctx context.Context, interval time.Duration) {
	for n := 0; ctx.Err() == nil; n++ {
		r, err := counter.Fetch(ctx, w.http, w.urls[n%len(w.urls)])
		if err == nil {
			w.record(r)
		}
		_ = backoff.Sleep(ctx, interval)
	}
}

// record stores a report from the guest. It checks that the guest's counter never decreases, and
// that after a reboot the guest finds the last acknowledged value on its disk.
func (w *Watcher) record(r counter.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r.Count < w.highest && w.err == nil {
		w.err = fmt.Errorf("guest reported %d in boot %s after it had acknowledged %d", r.Count, r.Boot, w.highest)
	}
	if n := len(w.seen); n > 0 && w.seen[n-1].Boot != r.Boot && r.Found < w.highest && w.err == nil {
		w.err = fmt.Errorf("guest found %d on disk in boot %s after it had acknowledged %d", r.Found, r.Boot, w.highest)
	}
	if now := time.Now(); r.Count > w.highest {
		if w.highest > 0 {
			w.longestPause = max(w.longestPause, now.Sub(w.advanced))
		}
		w.highest, w.advanced = r.Count, now
	}
	w.seen = append(w.seen, r)
}

// LongestPause returns the longest interval between two observed increases of the count since the
// previous call.
func (w *Watcher) LongestPause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	longest := w.longestPause
	w.longestPause = 0
	return longest
}

// Highest returns the highest count acknowledged so far.
func (w *Watcher) Highest() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.highest
}

// Last returns the latest report. ok is false if there is none.
func (w *Watcher) Last() (r counter.Report, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.seen) == 0 {
		return r, false
	}
	return w.seen[len(w.seen)-1], true
}

// Reports returns all reports.
func (w *Watcher) Reports() []counter.Report {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.seen)
}

// Err returns an error if the guest lost a counter value that it had reported as durable.
func (w *Watcher) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// Boots returns the boot IDs in the guest's responses, in order. It returns an error if a response
// from an earlier boot arrived after one from a later boot, which means that two instances of the
// machine ran at once.
func (w *Watcher) Boots() ([]string, error) {
	var boots []string
	for _, s := range w.Reports() {
		if i := slices.Index(boots, s.Boot); i < 0 {
			boots = append(boots, s.Boot)
		} else if i != len(boots)-1 {
			return boots, errors.New("boot " + s.Boot + " responded after a later one: two instances of the machine ran")
		}
	}
	return boots, nil
}
