package install

import (
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func (h *fakeHost) installXen() error {
	_, err := Run(h.t.Context(), Options{Xen: true, Progress: func(string) {}, Output: io.Discard, root: h.root})
	return err
}

func TestXenRequiresGRUB(t *testing.T) {
	h := newHost(t, "systemctl", "apt-get")
	if err := h.installXen(); err == nil || !strings.Contains(err.Error(), "boots with GRUB") {
		t.Errorf("got %v, want an error about GRUB", err)
	}
	if calls, err := os.ReadFile(h.root + "/calls"); err == nil {
		t.Errorf("the installer changed the host:\n%s", calls)
	}
}

func TestXenKeepsOperatorSettings(t *testing.T) {
	h := newHost(t, "systemctl", "sysctl", "apt-get", "update-grub", "useradd")
	h.write(xenModuleFile, "edited")
	if err := h.installXen(); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(h.root + xenModuleFile); string(text) != "edited" {
		t.Errorf("an edited file now contains %q, %v", text, err)
	}
	for before, want := range map[string]string{"smt=off": `^smt=off dom0_mem=\d+M,max:\d+M$`, "dom0_mem=1G": `^dom0_mem=1G$`} {
		t.Setenv("GRUB_CMDLINE_XEN", before)
		got, err := exec.Command("/bin/sh", "-c", `. "$0"; printf %s "$GRUB_CMDLINE_XEN"`, h.root+xenGrubFile).Output()
		if err != nil || !regexp.MustCompile(want).Match(got) {
			t.Errorf("Xen's command line %q became %q, want %s; %v", before, got, want, err)
		}
	}
}
