package cephfs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
)

// TestSubvolume checks that operations can be repeated, that a key reaches only its subvolume's data,
// and that removal leaves nothing.
func TestSubvolume(t *testing.T) {
	ctx, cluster := t.Context(), cephtest.StartCluster(t)
	v := Subvolume{Client: cluster.Client, ShareID: "a"}
	for range 2 {
		check(t, v.Create(ctx))
		_, err := v.Authorize(ctx)
		check(t, err)
		check(t, v.TakeSnapshot(ctx, "monday"))
	}
	checkKeys(t, cluster, v)
	checkFence(t, v.Client)
	for range 2 {
		check(t, v.Remove(ctx))
	}
	for _, list := range [][]string{{"auth", "ls"}, {"fs", "subvolume", "ls", v.Client.FileSystem}} {
		out, err := v.Client.Run(ctx, "ceph", list...)
		if check(t, err); strings.Contains(string(out), subvolumeName(v.ShareID)) {
			t.Errorf("%q still lists the subvolume after its removal", list)
		}
	}
}

// checkFence checks that a failure to blocklist one client is reported, and does not spare the next client.
func checkFence(t *testing.T, c *cephcli.Client) {
	const valid = "192.0.2.1:0/7"
	if Fence(t.Context(), c, []Session{{Address: "invalid"}, {Address: valid}}) == nil {
		t.Error("Fence accepted an invalid address")
	}
	out, err := c.Run(t.Context(), "ceph", "osd", "blocklist", "ls")
	if check(t, err); !strings.Contains(string(out), valid) {
		t.Errorf("blocklist = %q, want an entry for %s", out, valid)
	}
}

func checkKeys(t *testing.T, cluster *cephtest.Cluster, v Subvolume) {
	info, err := v.info(t.Context())
	check(t, err)
	for _, readOnly := range []bool{false, true} {
		key, err := v.Key(t.Context(), readOnly)
		check(t, err)
		connection := proto.CloneOf(cluster.Connection)
		connection.User = User(v.ShareID, readOnly)
		client, err := cephcli.New(filepath.Join(t.TempDir(), "conf"), connection, key)
		check(t, err)
		for namespace, allowed := range map[string]bool{info.Namespace: !readOnly, "other": false} {
			_, err := client.Run(t.Context(), "rados", "--pool", info.Pool, "--namespace", namespace, "truncate", "object", "1")
			if (err == nil) != allowed {
				t.Errorf("%s writing to namespace %s: got %v, want allowed = %t", client.User, namespace, err, allowed)
			}
		}
		// ceph-fuse reports the refusal twice, in no fixed order, and the error has only one of the lines.
		refusal := regexp.MustCompile("not permitted|non-allowable root")
		if _, err := client.Run(t.Context(), "ceph-fuse", "-f", "-r", "/volumes", t.TempDir()); err == nil || !refusal.MatchString(err.Error()) {
			t.Errorf("%s mounting another directory: got %v, want a refusal", client.User, err)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
