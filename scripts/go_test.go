package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/host/install"
)

// TestOldGoCanFetch checks that go.sum has checksums for the toolchain that go.mod names, for every
// supported architecture, so that an older Go can download it.
func TestOldGoCanFetch(t *testing.T) {
	mod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	sums, err := os.ReadFile("go.sum")
	if err != nil {
		t.Fatal(err)
	}
	want := regexp.MustCompile(`(?m)^go (\S+)$`).FindSubmatch(mod)
	if want == nil {
		t.Fatal("go.mod has no go directive")
	}
	for machine := range install.Architectures {
		module := "golang.org/toolchain v0.0.1-go" + string(want[1]) + ".linux-" + machine
		for _, line := range []string{"\n" + module + " h1:", "\n" + module + "/go.mod h1:"} {
			if !strings.Contains("\n"+string(sums), line) {
				t.Errorf("go.sum lacks %q: add the checksums from `go mod download -json`", strings.TrimSpace(line))
			}
		}
	}
}

// TestFindsGo checks that go.sh finds the installed Go.
func TestFindsGo(t *testing.T) {
	out, err := exec.Command("./go.sh").Output()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(strings.TrimSpace(string(out)), "go")); err != nil {
		t.Error(err)
	}
}
