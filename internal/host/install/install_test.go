package install

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// fakeHost is a simulated host: an empty root directory, and a PATH that contains only stub executables
// that record their calls.
type fakeHost struct {
	t       *testing.T
	root    string
	printed strings.Builder
}

func newHost(t *testing.T, programs ...string) *fakeHost {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	h := &fakeHost{t: t, root: t.TempDir()}
	t.Setenv("PATH", h.root+"/bin")
	for _, name := range programs {
		h.write("/bin/"+name, "#!/bin/sh\necho "+name+` "$@" >>`+h.root+"/calls\n")
	}
	return h
}

func (h *fakeHost) write(path, content string) {
	h.t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(h.root+path), 0o755), os.WriteFile(h.root+path, []byte(content), 0o755)); err != nil {
		h.t.Fatal(err)
	}
}

// install runs the installer and returns the commands that it ran, one per line.
func (h *fakeHost) install(witness bool) (started bool, calls string, err error) {
	h.write("/calls", "")
	started, err = Run(h.t.Context(), Options{Witness: witness, Emulators: []Dependency{{"qemu-system-x86_64", "qemu-system-x86"}}, Completion: "complete", Progress: func(string) {}, Output: &h.printed, root: h.root})
	text, readErr := os.ReadFile(h.root + "/calls")
	return started, string(text), errors.Join(err, readErr)
}

// A second installation changes nothing and does not reload the daemon. An installation that has to
// rewrite a file does reload the daemon.
func TestRunIsIdempotent(t *testing.T) {
	h := newHost(t, "systemctl", "sysctl", "ip")
	h.write("/run/systemd/system/booted", "")
	const reload = "systemctl daemon-reload\nsysctl --quiet --load " + sysctlFile + "\nsystemctl enable argon\nsystemctl reload-or-restart argon\n"
	for i, want := range []string{reload, "systemctl enable argon\nsystemctl start argon\n", reload} {
		if i == 2 {
			h.write(unitFile, "an older unit")
		}
		if started, calls, err := h.install(true); err != nil || !started || calls != want {
			t.Fatalf("run %d: started %v, %v, called:\n%s", i+1, started, err, calls)
		}
	}
	for path, want := range map[string]os.FileMode{BinaryPath: 0o755, unitFile: 0o644, sysctlFile: 0o644, completionFile: 0o644} {
		entries, _ := os.ReadDir(filepath.Dir(h.root + path))
		if info, err := os.Stat(h.root + path); err != nil || info.Mode() != want || len(entries) != 1 {
			t.Errorf("%s: %v, want mode %v and no other file among %v", path, err, want, entries)
		}
	}
	if unit, _ := os.ReadFile(h.root + unitFile); string(unit) != Unit || !strings.Contains(Unit, "ExecStart="+BinaryPath) {
		t.Errorf("the unit does not start the installed program:\n%s", unit)
	}
}

func TestRunInstallsMissingPackages(t *testing.T) {
	const apt, enable = "apt-get update\napt-get install --yes --no-install-recommends ", "systemctl enable argon\n"
	packages := "qemu-system-x86 runc catatonit e2fsprogs xfsprogs nfs-ganesha-vfs ovmf swtpm smartmontools grub-common cryptsetup-bin"
	if runtime.GOARCH != "amd64" {
		packages = strings.Replace(packages, " ovmf", "", 1)
	}
	for _, c := range []struct {
		name, has  string
		witness    bool
		calls, err string
	}{
		{"server", "systemctl apt-get ip qemu-img", false, apt + packages + "\nsystemctl disable --now nfs-ganesha.service rpcbind.socket rpcbind.service\n" + enable, ""},
		{"rpcbind is in use", "systemctl apt-get ip qemu-img rpcbind", false, apt + packages + "\nsystemctl disable --now nfs-ganesha.service\n" + enable, ""},
		{"witness", "systemctl apt-get", true, apt + "iproute2\n" + enable, ""},
		{"no apt-get", "systemctl", true, "", "iproute2"},
		{"only optional programs are missing, no apt-get", "systemctl ip qemu-system-x86_64 " + workloadPrograms, false, enable, ""},
		{"no systemd", "apt-get", true, "", "no systemd"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newHost(t, strings.Fields(c.has)...)
			h.write(packagedUnits[0], "the package's unit")
			started, calls, err := h.install(c.witness)
			if started || calls != c.calls || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("started %v, %v, called:\n%s", started, err, calls)
			}
			if _, err := os.Stat(h.root + BinaryPath); err == nil {
				t.Error("a second binary was installed beside the package's")
			}
		})
	}
}

func TestRunShowsWhyAptFailed(t *testing.T) {
	h := newHost(t, "systemctl")
	h.write("/bin/apt-get", "#!/bin/sh\necho no network; exit 100\n")
	if _, calls, err := h.install(true); err == nil || calls != "" || h.printed.String() != "no network\n" {
		t.Errorf("%v, printed %q, called:\n%s", err, &h.printed, calls)
	}
}

func TestInstallsMissingCephPackages(t *testing.T) {
	h := newHost(t, "apt-get", "ip", "rbd", "ceph-mon")
	h.write("/usr/lib/x86_64-linux-gnu/qemu/block-rbd.so", "")
	var got string
	o := Options{Witness: true, CephClient: true, CephServer: true, Progress: func(line string) { got = line }, Output: &h.printed, root: h.root}
	const want = "installing ceph-fuse nfs-ganesha-ceph ceph-mgr ceph-osd ceph-mds"
	if err := o.installDependencies(t.Context()); err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

const workloadPrograms = "qemu-img runc catatonit mkfs.ext4 mkfs.xfs ganesha.nfsd"

func TestMinimalInstallsNoOptionalPackages(t *testing.T) {
	h := newHost(t, strings.Fields("apt-get ip "+workloadPrograms)...)
	o := Options{Minimal: true, Progress: func(line string) { t.Error(line) }, root: h.root}
	if err := o.installDependencies(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestUninstall(t *testing.T) {
	h := newHost(t, "systemctl", "ip", "update-grub")
	h.write(systemdRunning+"/booted", "")
	h.write(xenGrubFile, "")
	if _, _, err := h.install(true); err != nil {
		t.Fatal(err)
	}
	o, refusal := Options{Progress: func(string) {}, root: h.root}, errors.New("refused")
	if err := Uninstall(t.Context(), o, func() error { return refusal }); !errors.Is(err, refusal) || !o.exists(BinaryPath) {
		t.Fatalf("after a failure: %v, executable exists: %t", err, o.exists(BinaryPath))
	}
	h.write("/calls", "")
	err := Uninstall(t.Context(), o, func() error { return nil })
	const want = "systemctl stop argon\nsystemctl disable argon\nupdate-grub\nsystemctl daemon-reload\n"
	if calls, _ := os.ReadFile(h.root + "/calls"); err != nil || string(calls) != want {
		t.Errorf("%v, called:\n%s", err, calls)
	}
	for _, path := range append([]string{xenGrubFile}, Files...) {
		if o.exists(path) {
			t.Errorf("%s remains", path)
		}
	}
}
