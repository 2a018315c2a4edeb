package e2e_test

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/test/harness"
)

// shareClient is the console of a guest that was booted from harness.NFSImage.
type shareClient struct {
	*harness.Console
	c    *harness.Cluster
	name string
	// commands counts the commands that were run, so that each result can be recognized.
	commands int
	// run names this client's ledger program. The console also shows the output of later boots.
	run string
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
	k.commands++
	id := fmt.Sprintf("%p.%d", k, k.commands)
	k.Send(fmt.Sprintf("%s; echo %s exited $?.\n", command, id))
	return k.Find(regexp.QuoteMeta(id) + ` exited (\d+)\.`)[1] == "0"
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
func (k *shareClient) mount(v *argonv1.ShareView) {
	k.c.T.Helper()
	m := share.Mount{Address: netip.MustParseAddr(v.GetAddresses()[0]), Path: "/mnt/" + v.GetMeta().GetName()}
	k.eventually(fmt.Sprintf("mkdir -p %s && mount -t %s -o %s %s %[1]s", m.Path, share.FileSystemType, m.Options(), m.Source()))
}

// ack is a record that the ledger program has reported as synced.
type ack struct {
	number int
	took   time.Duration
}

var ledgerFailure = regexp.MustCompile(`ledger failed: .*\n`)

// acks returns the records that the guest has reported. It fails the test if the guest saw an error.
func (k *shareClient) acks() (list []ack) {
	k.c.T.Helper()
	out := string(k.Output())
	if failure := ledgerFailure.FindString(out); failure != "" {
		k.c.T.Fatalf("%s: %s", k.name, failure)
	}
	for _, m := range regexp.MustCompile(k.run+` acked (\d+) after (\d+) ms`).FindAllStringSubmatch(out, -1) {
		number, _ := strconv.Atoi(m[1])
		ms, _ := strconv.Atoi(m[2])
		list = append(list, ack{number, time.Duration(ms) * time.Millisecond})
	}
	return list
}

// awaitAcks waits until the guest has reported several more records.
func (k *shareClient) awaitAcks() {
	k.c.T.Helper()
	want := len(k.acks()) + 3
	k.c.Eventually(k.name+" appends records", func() bool { return len(k.acks()) >= want })
}

// longestStall returns the longest time that a record took, ignoring the first "skip" records.
func (k *shareClient) longestStall(skip int) (longest time.Duration) {
	for _, a := range k.acks()[skip:] {
		longest = max(longest, a.took)
	}
	return longest
}
