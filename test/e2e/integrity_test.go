package e2e_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Each of two replicas has another damaged page in the same MiB. Neither an export nor the removal of one replica
// may lose a byte (D1, D2).
func TestReplicasWithDifferentDamage(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2})
	s, data, file := c.S(1), make([]byte, 1<<20), filepath.Join(t.TempDir(), "in.raw")
	_, _ = rand.Read(data)
	must(t, os.WriteFile(file, data, 0o600))
	damage := func(name string) {
		c.Argon(s, "volume", "import", name, file, "--format", "raw")
		c.Healthy(s, name)
		for n := 1; n <= 2; n++ {
			layers, _ := filepath.Glob(filepath.Join(c.S(n).Dir, "volumes/*/*/layer-00000000.data"))
			f, err := os.OpenFile(layers[len(layers)-1], os.O_WRONLY, 0)
			must(t, err)
			_, err = f.WriteAt([]byte("wrong bytes"), int64(n)<<16)
			must(t, errors.Join(err, f.Close()))
		}
	}
	check := func(name string) {
		out := filepath.Join(t.TempDir(), "out.raw")
		c.Argon(s, "volume", "export", name, out)
		if got, err := os.ReadFile(out); !bytes.Equal(got, data) {
			t.Errorf("the export of %s differs: %v", name, err)
		}
	}
	damage("exported")
	check("exported")
	damage("reduced")
	c.Argon(s, "volume", "set", "reduced", "--replicas", "1")
	c.Eventually("one replica remains", func() bool { return inSync(c, s, "reduced") == 1 })
	check("reduced")
}
