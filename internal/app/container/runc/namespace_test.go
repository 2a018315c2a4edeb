package runc

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
)

func TestUserNamespaceOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	ns, err := Users{First: firstUser}.NewUserNamespace()
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	var want uint32
	if capability.SysResource() {
		want = firstUser
	}
	if owner, err := unix.IoctlGetUint32(int(ns.Fd()), unix.NS_GET_OWNER_UID); err != nil || owner != want {
		t.Errorf("the owner is %d (error: %v), want %d", owner, err, want)
	}
}
