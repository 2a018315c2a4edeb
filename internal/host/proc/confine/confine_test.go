package confine

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Each machine has its own stable UID in the reserved range.
func TestUser(t *testing.T) {
	c := Users{enabled: true}
	a, b := c.Of("01JDK6QZ3W5V8Y2N4M7P9R1T3A"), c.Of("01JDK6QZ3W5V8Y2N4M7P9R1T3B")
	if a == b || a != c.Of("01JDK6QZ3W5V8Y2N4M7P9R1T3A") {
		t.Errorf("got UIDs %d and %d, want distinct and stable UIDs", a, b)
	}
	for _, u := range []uint32{a, b} {
		if u < FirstUser || u >= FirstUser+1<<UserBits {
			t.Errorf("UID %d is out of range", u)
		}
	}
	if u := c.Of(""); u != 0 {
		t.Errorf("empty machine ID has UID %d, want 0", u)
	}
	if u := (Users{reason: "not root"}).Of("a"); u != 0 {
		t.Errorf("UID without confinement = %d, want 0", u)
	}
}

func TestFirstInaccessible(t *testing.T) {
	dir := t.TempDir()
	way := filepath.Join(dir, "a", "b")
	if err := os.MkdirAll(way, 0o711); err != nil {
		t.Fatal(err)
	}
	for _, d := range []string{filepath.Dir(dir), dir, filepath.Join(dir, "a"), way} {
		if err := os.Chmod(d, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	if got := firstInaccessible(way); got != "" && strings.HasPrefix(got, dir) {
		t.Errorf("%s is reported as inaccessible", got)
	}
	if err := os.Chmod(filepath.Join(dir, "a"), 0o700); err != nil {
		t.Fatal(err)
	}
	if got := firstInaccessible(way); got != filepath.Join(dir, "a") {
		t.Errorf("first inaccessible directory = %q", got)
	}
}

// If a guest has planted links in its directory, chownDir does not change the owner of their
// targets.
func TestChownDir(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("requires root to change file ownership")
	}
	dir := t.TempDir()
	secret, guest := filepath.Join(dir, "secret"), filepath.Join(dir, "guest")
	for _, err := range []error{
		os.WriteFile(secret, []byte("x"), 0o600), os.Mkdir(guest, 0o700),
		os.WriteFile(filepath.Join(guest, "seed.iso"), nil, 0o600), os.Symlink(secret, filepath.Join(guest, "link")),
		os.Link(secret, filepath.Join(guest, "hard link")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := (Users{enabled: true}).chownDir(guest, FirstUser); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]uint32{secret: 0, guest: FirstUser, filepath.Join(guest, "seed.iso"): FirstUser} {
		st, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := st.Sys().(*syscall.Stat_t).Uid; got != want {
			t.Errorf("%s belongs to %d, want %d", path, got, want)
		}
	}
}

func TestLateKVMDevice(t *testing.T) {
	u := Users{enabled: true, kvmDevice: filepath.Join(t.TempDir(), "kvm")}
	if got := u.Credential().Groups; len(got) > 0 {
		t.Errorf("got the groups %v without a device", got)
	}
	group := cmp.Or(os.Getgid(), 108)
	err := errors.Join(os.WriteFile(u.kvmDevice, nil, 0), os.Chmod(u.kvmDevice, 0o660), os.Chown(u.kvmDevice, -1, group))
	if err != nil {
		t.Fatal(err)
	}
	if got := u.Credential().Groups; len(got) != 1 || got[0] != uint32(group) {
		t.Errorf("got the groups %v, want %d", got, group)
	}
}
