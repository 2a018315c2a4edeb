package runc

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/share/cephmount"
)

// Two containers never get the same range of user IDs, even if they have the same container ID. A
// released range can be reused.
func TestAllocateUsers(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	first, held, err := AllocateUsers(path, "a")
	if err != nil {
		t.Fatal(err)
	}
	second, other, err := AllocateUsers(path, "a")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if first.First == second.First || first.First < firstUser || first.First%RangeSize != 0 {
		t.Errorf("got ranges starting at %#x and %#x, want distinct aligned ranges", first.First, second.First)
	}
	if err := held.Close(); err != nil {
		t.Fatal(err)
	}
	again, held, err := AllocateUsers(path, "a")
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if again.First != first.First {
		t.Errorf("range started at %#x before release and at %#x after, want the same", first.First, again.First)
	}
}

func TestNoContainerGetsTheGroupOfCephClients(t *testing.T) {
	if last := firstUser + userRanges*RangeSize - 1; last >= cephmount.ClientGroup {
		t.Errorf("the last range ends at %#x", last)
	}
}

func TestFindUser(t *testing.T) {
	root := t.TempDir()
	etc := filepath.Join(root, "etc")
	if err := os.Mkdir(etc, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"passwd": "root:x:0:0::/:\nweb:x:5:6::/:\n", "group": "web:x:6:\nlog:x:7:web\n"} {
		if err := os.WriteFile(filepath.Join(etc, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]specs.User{
		"": {}, "web": {UID: 5, GID: 6, AdditionalGids: []uint32{7}}, "web:log": {UID: 5, GID: 7}, "8": {UID: 8}, "8:9": {UID: 8, GID: 9},
	} {
		got, err := FindUser(root, name)
		if err != nil || got.UID != want.UID || got.GID != want.GID || !slices.Equal(got.AdditionalGids, append([]uint32{want.GID}, want.AdditionalGids...)) {
			t.Errorf("%q: got %+v, %v", name, got, err)
		}
	}
	for name, want := range map[string]string{"none": `no user "none"`, "web:none": `no user "web:none"`, "2147483648": "2147483647"} {
		if _, err := FindUser(root, name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", name, err)
		}
	}
	// A symlink to /etc/passwd must not give the container access to the host's file.
	if err := os.Remove(filepath.Join(etc, "passwd")); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/etc/passwd", filepath.Join(etc, "passwd")); err != nil {
		t.Fatal(err)
	}
	if _, err := FindUser(root, "daemon"); err == nil {
		t.Error("found a user of the host")
	}
}

func TestUsersDoNotOverlapSandboxes(t *testing.T) {
	const firstSandbox, sandboxes, deviceModels = 0x7100_0000, 1 << 24, 1 << 15 // see packages sandbox and install
	path := filepath.Join(t.TempDir(), "users")
	for id := range 20000 {
		u, held, err := AllocateUsers(path, strconv.Itoa(id))
		if err != nil {
			t.Fatal(err)
		}
		_ = held.Close()
		if u.First < firstSandbox+sandboxes+deviceModels || u.First >= 1<<31 {
			t.Fatalf("container %d got a range starting at %#x", id, u.First)
		}
	}
}
