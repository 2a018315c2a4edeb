package setup

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

var testUsers = runc.Users{First: 0x7100_0000}

// tree creates a directory from entries of the form "dir/", "file" and "link -> target".
func tree(t *testing.T, entries ...string) string {
	t.Helper()
	root := t.TempDir()
	for _, e := range entries {
		name, target, isLink := strings.Cut(e, " -> ")
		at := filepath.Join(root, name)
		err := os.MkdirAll(filepath.Dir(at), 0o755)
		switch {
		case err != nil:
		case isLink:
			err = os.Symlink(target, at)
		case strings.HasSuffix(name, "/"):
			err = os.Mkdir(at, 0o755)
		default:
			err = os.WriteFile(at, nil, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestHardwareDirs(t *testing.T) {
	sysfs := tree(t, "devices/pci0/a/b/", "devices/pci0/c/", "devices/platform/pci1/d/",
		"bus/pci/devices/a -> ../../../devices/pci0/a", "bus/pci/devices/b -> ../../../devices/pci0/a/b",
		"bus/pci/devices/c -> ../../../devices/pci0/c", "bus/pci/devices/d -> ../../../devices/platform/pci1/d")
	want := []string{sysfs + "/devices/virtual/dmi", sysfs + "/devices/pci0", sysfs + "/devices/platform/pci1"}
	if got := hardwareDirs(sysfs); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMountTargets(t *testing.T) {
	for name, c := range map[string]struct {
		// volume lists the files in the source directory of each mount.
		image, volume []string
		readOnly      bool
		targets, want []string
		wantErr       string
	}{
		"parents first":           {targets: []string{"/a/b", "/a/"}, want: []string{"/a", "/a/b"}},
		"absolute symlink":        {image: []string{"var/run -> /run"}, targets: []string{"/var/run/app"}, want: []string{"/run/app"}},
		"parent behind a symlink": {image: []string{"var/run -> /run"}, targets: []string{"/run/key", "/var/run"}, want: []string{"/run", "/run/key"}},
		"dangling symlink":        {image: []string{"etc/resolv.conf -> ../run/r.conf"}, targets: []string{"/etc/resolv.conf"}, want: []string{"/run/r.conf"}},
		"symlink above the root":  {image: []string{"data -> ../../../../etc"}, targets: []string{"/data"}, want: []string{"/etc"}},
		"symlink in a volume":     {volume: []string{"key -> /k"}, targets: []string{"/data", "/data/key"}, want: []string{"/data", "/k"}},
		"volume hides a symlink":  {image: []string{"data/key -> /dev/null"}, targets: []string{"/data", "/data/key"}, want: []string{"/data", "/data/key"}},
		"shared memory":           {targets: []string{"/dev/shm"}, want: []string{"/dev/shm"}},
		"similar name":            {targets: []string{"/devices"}, want: []string{"/devices"}},
		"/dev is a symlink":       {image: []string{"dev -> /tmp"}, wantErr: "/dev is not a directory"},
		"/proc is a symlink":      {image: []string{"p/", "proc -> p"}, wantErr: "/proc is not a directory"},
		"/sys is a file":          {image: []string{"sys"}, wantErr: "/sys is not a directory"},
		"volume moved to /dev":    {image: []string{"data -> dev"}, targets: []string{"/data"}, wantErr: "reserved"},
		"volume moved to /":       {image: []string{"data -> .."}, targets: []string{"/data"}, wantErr: "reserved"},
		"file moved into /proc":   {image: []string{"etc/hosts -> /proc/sys/kernel/core_pattern"}, targets: []string{"/etc/hosts"}, wantErr: "reserved"},
		"volume redirects a file": {volume: []string{"key -> /dev/null"}, targets: []string{"/data", "/data/key"}, wantErr: "reserved"},
		"/tmp moved to /dev":      {image: []string{"tmp -> /dev"}, readOnly: true, wantErr: "reserved"},
		"symlink loop":            {image: []string{"a -> b", "b -> a"}, targets: []string{"/a"}, wantErr: "too many levels"},
	} {
		t.Run(name, func(t *testing.T) {
			var mounts []container.Mount
			for _, target := range c.targets {
				mounts = append(mounts, container.Mount{Source: tree(t, c.volume...), Target: target})
			}
			b, err := baseBundle(&container.Spec{ID: "a", ReadOnly: c.readOnly}, tree(t, c.image...), testUsers, specs.User{}, mounts)
			if c.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), c.wantErr) {
					t.Errorf("got %v, want an error with %q", err, c.wantErr)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, m := range b.Mounts[len(systemMounts(0)):] {
				got = append(got, m.Destination)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got targets %q, want %q", got, c.want)
			}
		})
	}
}

func TestBundleIsolates(t *testing.T) {
	b, err := baseBundle(&container.Spec{ID: "a", ReadOnly: true}, t.TempDir(), testUsers, specs.User{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	ids := []specs.LinuxIDMapping{{HostID: testUsers.First, Size: runc.RangeSize}}
	for property, holds := range map[string]bool{
		"user namespace":    slices.Contains(b.Linux.Namespaces, specs.LinuxNamespace{Type: specs.UserNamespace}),
		"unprivileged IDs":  slices.Equal(b.Linux.UIDMappings, ids) && slices.Equal(b.Linux.GIDMappings, ids),
		"seccomp filter":    b.Linux.Seccomp != nil && b.Linux.Seccomp.DefaultAction == specs.ActErrno,
		"no CAP_SYS_ADMIN":  !slices.Contains(b.Process.Capabilities.Bounding, "CAP_SYS_ADMIN"),
		"read-only root":    b.Root.Readonly,
		"read-only sysctls": slices.Contains(b.Linux.ReadonlyPaths, "/proc/sys"),
	} {
		if !holds {
			t.Errorf("missing: %s", property)
		}
	}
}

// privateMounts moves the test to its own mount namespace.
func privateMounts(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting requires root")
	}
	runtime.LockOSThread() // the thread ends with the test, and its mount namespace with it
	if err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")); err != nil {
		t.Fatal(err)
	}
}

func TestBindMapsOwnersAndRestricts(t *testing.T) {
	privateMounts(t)
	ns, err := testUsers.NewUserNamespace()
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	at := t.TempDir()
	if err := bind(tree(t, "file"), at, unix.MOUNT_ATTR_RDONLY, ns); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(at, unix.MNT_DETACH) }()
	var fs unix.Statfs_t
	info, err := os.Stat(filepath.Join(at, "file"))
	if err := errors.Join(err, unix.Statfs(at, &fs)); err != nil {
		t.Fatal(err)
	}
	if uid := info.Sys().(*syscall.Stat_t).Uid; uid != testUsers.First {
		t.Errorf("root's file belongs to %d, want %d", uid, testUsers.First)
	}
	const want = unix.ST_RDONLY | unix.ST_NOSUID | unix.ST_NODEV
	if fs.Flags&want != want {
		t.Errorf("got mount flags %#x, want at least %#x", fs.Flags, want)
	}
}

func TestFilesStayInsideShare(t *testing.T) {
	privateMounts(t)
	outside := t.TempDir()
	shares := []container.Mount{{Source: tree(t, "link -> "+outside), Target: "/data"}}
	file := filepath.Join(tree(t, "file"), "file")
	if _, err := placeInShares(shares, []container.Mount{{Source: file, Target: "/data/link/key"}}); err == nil {
		t.Error("the mount followed a symlink out of the share")
	}
	rest, err := placeInShares(shares, []container.Mount{{Source: file, Target: "/data/conf/key"}, {Source: file, Target: "/database"}})
	if err != nil || len(rest) != 1 {
		t.Errorf("got %v, %v, want only /database", rest, err)
	}
	if err := unix.Unmount(filepath.Join(shares[0].Source, "conf/key"), 0); err != nil {
		t.Errorf("the file is not mounted in the share: %v", err)
	}
}
