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

// TestOldGoCanFetch: what an old Go fetches is what go.mod names, and has a
// checksum for each kind of processor that servers have.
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
		t.Fatal("go.mod names no Go")
	}
	for machine := range install.Machines {
		module := "golang.org/toolchain v0.0.1-go" + string(want[1]) + ".linux-" + machine
		for _, line := range []string{"\n" + module + " h1:", "\n" + module + "/go.mod h1:"} {
			if !strings.Contains("\n"+string(sums), line) {
				t.Errorf("go.sum lacks %q: add what `go mod download -json` says of it", strings.TrimSpace(line))
			}
		}
	}
}

// TestFindsGo: the Go that is there is found.
func TestFindsGo(t *testing.T) {
	out, err := exec.Command("./go.sh").Output()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(strings.TrimSpace(string(out)), "go")); err != nil {
		t.Error(err)
	}
}
