package services_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```")

// TestDocumentedCommands runs the shell examples in docs/reference/cluster-services.md.
func TestDocumentedCommands(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/cluster-services.md")
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, catalogtest.Start(t), "p", 1)
	script := "set -euo pipefail\n"
	for _, block := range shellBlock.FindAllStringSubmatch(string(text), -1) {
		script += strings.ReplaceAll(block[1], "/run/argon/cluster.sock", s.path)
	}
	// The lock becomes free shortly after the shell releases it.
	script += "echo again: $(api -N -X POST 'http://argon/lock/report?wait=10s' | head -1 || true)\n"
	cmd := exec.CommandContext(t.Context(), "bash", "-c", script)
	cmd.Dir = t.TempDir()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, want := range []string{"red", "holding the lock", "mail to alice", "144", `again: {"instance":1`} {
		if !strings.Contains(string(out), want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}
