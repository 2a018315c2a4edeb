package e2e_test

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/test/harness"
)

// shareClient is the console of a guest that was booted from harness.NFSImage or
// harness.ShareClientImage.
type shareClient struct {
	*harness.Console
	c    *harness.Cluster
	name string
}

// newShareClient waits until a guest has its address, and gives the guest its own host name, by
// which the file server identifies it.
func newShareClient(c *harness.Cluster, s *devcluster.Server, name string) *shareClient {
	c.T.Helper()
	k := &shareClient{Console: c.Console(s, name), c: c, name: name}
	k.eventually("! ifconfig eth0 | grep -q 10.0.2.15 && ifconfig eth0 | grep -q 'inet addr'")
	k.must("hostname " + name)
	return k
}

// succeeds runs a shell command in the guest, and reports whether it exited with 0.
func (k *shareClient) succeeds(command string) bool {
	k.c.T.Helper()
	return k.Succeeds(command)
}

func (k *shareClient) must(command string) {
	k.c.T.Helper()
	if !k.succeeds(command) {
		k.c.T.Fatalf("%s: %s failed:\n%s", k.name, command, k.Output())
	}
}

func (k *shareClient) eventually(command string) {
	k.c.T.Helper()
	k.c.Eventually(k.name+": "+command, func() bool { return k.succeeds(command) })
}

// mount mounts a share at /mnt/NAME. It retries, because a new grant takes effect asynchronously.
func (k *shareClient) mount(v *argonv1.Share) {
	k.c.T.Helper()
	k.eventually(mountCommand(v, "/mnt/"+v.GetMeta().GetName()))
}

// mountNewest mounts a share with the newest version that the file server accepts, as mount.nfs does by default.
func (k *shareClient) mountNewest(v *argonv1.Share, path string) {
	k.c.T.Helper()
	if !k.succeeds(mountCommand(v, path, "vers=4.2")) {
		k.must(mountCommand(v, path))
	}
}

func mountCommand(v *argonv1.Share, path string, extra ...string) string {
	m := share.Mount{Address: netip.MustParseAddr(v.GetStatus().GetAddresses()[0])}
	options := strings.Join(append([]string{m.Options()}, extra...), ",")
	return fmt.Sprintf("mkdir -p %s && mount -t %s -o %s %s %[1]s", path, share.FileSystemType, options, m.Source())
}

// ledgerRun is one run of the program in test/guest/ledger.
type ledgerRun struct {
	c *harness.Cluster
	// name identifies the run's lines in the output, which other runs may also write to.
	name   string
	output func() []byte
}

// startLedger runs the ledger program on the console, which accepts no more commands afterwards.
func (k *shareClient) startLedger(dir, name string) *ledgerRun {
	k.Send("ledger " + dir + " " + name + "\n")
	return &ledgerRun{c: k.c, name: name, output: k.Output}
}

// ack is a record that the ledger program has reported as synced.
type ack struct {
	number int
	took   time.Duration
}

var ledgerFailure = regexp.MustCompile(`ledger failed: .*\n`)

// acks returns the records that the program has reported. It fails the test if the program saw an error.
func (r *ledgerRun) acks() (list []ack) {
	r.c.T.Helper()
	out := string(r.output())
	if failure := ledgerFailure.FindString(out); failure != "" {
		r.c.T.Fatalf("%s: %s", r.name, failure)
	}
	for _, m := range regexp.MustCompile(r.name+` acked (\d+) after (\d+) ms`).FindAllStringSubmatch(out, -1) {
		number, _ := strconv.Atoi(m[1])
		ms, _ := strconv.Atoi(m[2])
		list = append(list, ack{number, time.Duration(ms) * time.Millisecond})
	}
	return list
}

// awaitAcks waits until the program has reported several more records.
func (r *ledgerRun) awaitAcks() {
	r.c.T.Helper()
	want := len(r.acks()) + 3
	r.c.Eventually(r.name+" appends records", func() bool { return len(r.acks()) >= want })
}

// longestStall returns the longest time that a record took, ignoring the first "skip" records.
func (r *ledgerRun) longestStall(skip int) (longest time.Duration) {
	for _, a := range r.acks()[skip:] {
		longest = max(longest, a.took)
	}
	return longest
}
