package image

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestDiskArchitecture(t *testing.T) {
	for table, want := range map[string]string{
		`size=1M, type="EFI System"` + "\n" + `type="Linux root (ARM-64)"`:          "aarch64",
		`type="Linux root (x86-64)"`:                                                "x86-64",
		`type="Linux root (PPC64LE)"`:                                               "ppc64le",
		`type="Linux root (S390X)"`:                                                 "s390x",
		`type="Linux root (RISC-V-64)"`:                                             "riscv64",
		`type="Linux filesystem"`:                                                   "",
		`size=1M, type="Linux root (x86-64)"` + "\n" + `type="Linux root (ARM-64)"`: "",
	} {
		path := filepath.Join(t.TempDir(), "disk")
		sfdisk := exec.Command("/usr/sbin/sfdisk", "--no-reread", "--no-tell-kernel", "--label", "gpt", path)
		sfdisk.Stdin = strings.NewReader(table)
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, 5<<20), sfdisk.Run()); err != nil {
			t.Fatalf("%s: %v", table, err)
		}
		disk, _ := os.ReadFile(path)
		if got := record.FormatArchitectures(diskArchitecture(disk[:peekSize])); got != want {
			t.Errorf("%s: got %q, want %q", table, got, want)
		}
	}
}

// A compressed initrd must not be decompressed, because more archives may follow the first.
func TestBootFilesAreStoredAsGiven(t *testing.T) {
	s := newStore(t)
	content := "\x1f\x8b" + strings.Repeat(" ", 0x36) + "ARM\x64"
	for format, want := range map[Format]string{Kernel: "aarch64", Initrd: ""} {
		staged, err := s.Import(t.Context(), string(format), Request{Data: strings.NewReader(content), Format: format}, func(Progress) {})
		if err != nil {
			t.Fatal(err)
		}
		stored, _ := os.ReadFile(s.Path(string(format)))
		if string(stored) != content || record.FormatArchitectures(staged.Architectures) != want {
			t.Errorf("%s: stored %.80q for %v", format, stored, staged.Architectures)
		}
	}
	if _, err := s.Import(t.Context(), "empty", Request{Data: strings.NewReader(""), Format: Kernel}, func(Progress) {}); !errors.Is(err, ErrNotImage) {
		t.Errorf("an empty kernel: %v", err)
	}
}
