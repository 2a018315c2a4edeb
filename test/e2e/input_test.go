package e2e_test

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBadInput checks that each invalid input produces a one-line error and leaves nothing behind.
func TestBadInput(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	s := c.S(1)
	dir := t.TempDir()
	tiny := harness.TinyImage(t)
	c.Argon(s, "image", "import", "tiny", tiny)
	c.Argon(s, "volume", "create", "data", "--size", "64MiB")
	c.Argon(s, "machine", "create", "m", "--image", "tiny", "--memory", "128MiB", "--stopped", "--publish", "9000:80")
	noise, cut := filepath.Join(dir, "noise.qcow2"), filepath.Join(dir, "cut.qcow2")
	junk := make([]byte, 4096)
	_, _ = rand.Read(junk)
	must(t, os.WriteFile(noise, junk, 0o600))
	qcow := filepath.Join(dir, "whole.qcow2")
	run(t, "qemu-img", "convert", "-O", "qcow2", tiny, qcow)
	whole, err := os.ReadFile(qcow)
	must(t, err)
	must(t, os.WriteFile(cut, whole[:len(whole)/2], 0o600))
	oversized, big := filepath.Join(dir, "lie.qcow2"), filepath.Join(dir, "big")
	const sizeAt = 24 // offset of the virtual size in a qcow2 header
	large := bytes.Clone(whole)
	binary.BigEndian.PutUint64(large[sizeAt:], 1<<62)
	must(t, os.WriteFile(oversized, large, 0o600))
	must(t, os.WriteFile(big, bytes.Repeat([]byte("#"), 64<<10+1), 0o600))
	c.Argon(s, "volume", "create", "alone", "--size", "64MiB", "--replicas", "1")
	replicaServer := replicaOf(t, c, "alone").Name
	before := listAllNames(c, s)

	for _, tt := range []struct {
		name string
		args []string
		want string // substring of the error
	}{
		{"duplicate volume name", []string{"volume", "create", "data", "--size", "1GiB"}, `volume "data" already exists`},
		{"duplicate image name", []string{"image", "import", "tiny", tiny}, `image "tiny" already exists`},
		{"duplicate machine name", []string{"machine", "create", "m", "--image", "tiny"}, `machine "m" already exists`},
		{"invalid name", []string{"volume", "create", "Data!", "--size", "1GiB"}, "use 1 to 63 of a-z"},
		{"volume too large", []string{"volume", "create", "huge", "--size", "1PiB"}, "exceeds the maximum of"},
		{"resize beyond the maximum size", []string{"volume", "resize", "data", "1PiB"}, "exceeds the maximum of"},
		{"invalid replica count", []string{"volume", "create", "none", "--size", "1GiB", "--replicas", "9"}, "want 1, 2 or 3"},
		{"invalid image", []string{"image", "import", "noise", noise, "--format", "qcow2"}, "noise"},
		{"truncated image", []string{"image", "import", "cut", cut}, "cut"},
		{"image with an excessive virtual size", []string{"image", "import", "lie", oversized}, "at most"},
		{"cloud-init data too large", []string{"machine", "create", "m2", "--image", "tiny", "--user-data", big}, "at most 65536"},
		{"missing image file", []string{"image", "import", "none", filepath.Join(dir, "none")}, "none"},
		{"image checksum mismatch", []string{"image", "import", "sum", tiny, "--sha256", strings.Repeat("00", 32)}, "checksum"},
		{"disk smaller than its image", []string{"machine", "create", "small", "--image", "tiny", "--disk", "1MiB"}, "too small for image tiny"},
		{"machine with an unknown image", []string{"machine", "create", "m2", "--image", "none"}, `image "none" does not exist`},
		{"machine with an unknown volume", []string{"machine", "create", "m2", "--volume", "none"}, `volume "none" does not exist`},
		{"more memory than any server has", []string{"machine", "create", "m2", "--image", "tiny", "--memory", "2TiB"}, "memory"},
		{"duplicate published port", []string{"machine", "create", "m2", "--image", "tiny", "--publish", "9000:80"}, "9000"},
		{"volume used by another machine", []string{"machine", "create", "m2", "--volume", "m"}, "volume m"},
		{"remove a volume in use", []string{"volume", "rm", "m"}, "machine m"},
		{"remove an unknown machine", []string{"machine", "rm", "none"}, `machine "none" does not exist`},
		{"remove the server with the only replica", []string{"server", "rm", replicaServer}, replicaServer},
		{"invalid token", []string{"join", c.S(2).Address, "nonsense"}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := c.For(t)
			got := c.ArgonFails(s, tt.args...)
			if strings.Count(strings.TrimSpace(got), "\n") > 0 || !strings.Contains(got, tt.want) {
				t.Errorf("got %q, want one line with %q", got, tt.want)
			}
			if now := listAllNames(c, s); now != before {
				t.Errorf("something was left behind:\n%s\nbefore:\n%s", now, before)
			}
		})
	}

	c.Argon(s, "machine", "start", "m")
	c.Running(s, "m")
}

// listAllNames returns the names of all servers, images, volumes and machines.
func listAllNames(c *harness.Cluster, s *devcluster.Server) string {
	c.T.Helper()
	var names []string
	for _, noun := range []string{"server", "image", "volume", "machine"} {
		for line := range strings.Lines(c.Argon(s, noun, "ls")) {
			names = append(names, noun+" "+strings.Fields(line + " -")[0])
		}
	}
	return strings.Join(names, "\n")
}
