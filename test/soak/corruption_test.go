package soak

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/test/harness"
)

var corruptions = flag.Int("corruptions", 1000, "number of pages that TestSoakCorruption damages")

const page = 4096

// corruptionEnv is a cluster with the volume "v", which has two replicas and is based on an image.
type corruptionEnv struct {
	*harness.Cluster
	rng     *rand.Rand
	content []byte
	// earlier holds the content that each file had before the latest writes.
	earlier  map[string][]byte
	injected int
}

// TestSoakCorruption damages the files of one server at a time: data, checksums, images, tables and superblocks. Every
// read and export must return the right data, and a scrub must leave no damage behind (D1).
func TestSoakCorruption(t *testing.T) {
	harness.NeedRoot(t)
	seed := cmp.Or(*seed, uint64(time.Now().UnixNano()))
	t.Logf("seed %d", seed)
	e := &corruptionEnv{
		Cluster: harness.Up(t, devcluster.Options{Servers: 3}), rng: rand.New(rand.NewPCG(seed, 0)), content: make([]byte, 8<<20),
	}
	e.randomize(e.content)
	file := filepath.Join(t.TempDir(), "disk.raw")
	e.must(os.WriteFile(file, e.content, 0o600))
	e.Argon(e.S(1), "image", "import", "base", file, "--format", "raw")
	e.Argon(e.S(1), "volume", "create", "v", "--image", "base", "--replicas", "2")
	for round := 0; e.injected < *corruptions; round++ {
		e.round([]string{"*.data", "image", "layer-*.xxh3", "*.data", "superblock", "layer-*.xxh3", "*.data", "*.table"}[round%8])
	}
	e.loseRange()
	counted := checksumErrors(e.Cluster)
	if t.Logf("%d corruptions, %d checksum errors", e.injected, counted); counted == 0 {
		t.Error("no error was counted against a disk")
	}
}

func (e *corruptionEnv) must(err error) {
	e.T.Helper()
	if err != nil {
		e.T.Fatal(err)
	}
}

func (e *corruptionEnv) randomize(p []byte) {
	for i := range p {
		p[i] = byte(e.rng.Uint32())
	}
}

func (e *corruptionEnv) volume() *argonv1.Volume {
	v, err := e.Volume(e.S(1), "v")
	e.must(err)
	return v
}

func (e *corruptionEnv) holder(i int) *devcluster.Server {
	return e.ByID(e.S(1), e.volume().GetStatus().GetReplicas()[i].GetServerId())
}

// files returns the content of a server's files of one kind, by name.
func (e *corruptionEnv) files(s *devcluster.Server, kind string) map[string][]byte {
	pattern := filepath.Join(s.Dir, "volumes/*/*", kind)
	if kind == "image" {
		pattern = filepath.Join(s.Dir, "images/*.raw")
	}
	names, err := filepath.Glob(pattern)
	e.must(err)
	files := map[string][]byte{}
	for _, name := range names {
		if content, err := os.ReadFile(name); err == nil { // Compaction deletes layers.
			files[name] = content
		}
	}
	return files
}

// attached calls use while the volume is attached on a server.
func (e *corruptionEnv) attached(s *devcluster.Server, use func(*nbdclient.Client)) {
	var c *connection
	var err error
	e.Eventually("the volume is connected", func() bool {
		c, err = connect(e.T.Context(), s, "v")
		return err == nil
	})
	defer c.close()
	client, err := c.dial(e.T.Context())
	e.must(err)
	defer client.Abort()
	use(client)
}

func (e *corruptionEnv) write(c *nbdclient.Client, off, n int) {
	e.randomize(e.content[off : off+n])
	_, err := c.WriteAt(e.content[off:off+n], int64(off))
	e.must(err)
}

func (e *corruptionEnv) scatter(c *nbdclient.Client) {
	for range 10 {
		e.write(c, e.rng.IntN(len(e.content)/512-256)*512, (1+e.rng.IntN(256))*512)
	}
}

func (e *corruptionEnv) verify(c *nbdclient.Client, from int) {
	got := make([]byte, len(e.content)-from)
	_, err := c.ReadAt(got, int64(from))
	if e.must(err); !bytes.Equal(got, e.content[from:]) {
		e.T.Fatal("a read has returned wrong data")
	}
}

// round corrupts one kind of file, and reads the volume on the affected server.
func (e *corruptionEnv) round(kind string) {
	e.Healthy(e.S(1), "v")
	s := e.holder(e.rng.IntN(2))
	e.T.Logf("corrupting %s on %s", kind, s.Name)
	e.earlier = e.files(s, kind)
	e.attached(s, e.scatter)
	if kind == "superblock" || kind == "*.table" { // These are read when the replica is opened.
		e.Eventually("the volume is detached", func() bool { return e.volume().GetStatus().GetAttachment() == nil })
		e.must(s.Kill(e.T.Context()))
		e.corrupt(s, kind, 1)
		e.must(s.Start(e.T.Context()))
		e.must(e.WaitReady(e.T.Context()))
	} else {
		e.corrupt(s, kind, 50)
		e.export(s)
	}
	e.attached(s, func(c *nbdclient.Client) {
		e.scatter(c)
		e.verify(c, 0)
	})
	e.Healthy(e.S(1), "v")
	e.Eventually("a scrub finds no damage", func() bool {
		out, err := s.Exec(e.T.Context(), "volume", "scrub", "v", "--wait") // It fails while a damaged image is being fetched again.
		return err == nil && strings.Contains(out, ", 0 repaired")
	})
}

func (e *corruptionEnv) export(s *devcluster.Server) {
	file := filepath.Join(e.T.TempDir(), "out.raw")
	e.Argon(s, "volume", "export", "v", file)
	got, err := os.ReadFile(file)
	if e.must(err); !bytes.Equal(got, e.content) {
		e.T.Fatal("an export has returned wrong data")
	}
}

// corrupt changes n pages that hold data.
func (e *corruptionEnv) corrupt(s *devcluster.Server, kind string, n int) {
	files := e.files(s, kind)
	names, zeros := slices.Sorted(maps.Keys(files)), make([]byte, page)
	how := e.rng.IntN(4)
	for try := 0; n > 0 && try < 100_000; try++ {
		name := names[e.rng.IntN(len(names))]
		content := files[name]
		off := e.rng.IntN(len(content)/page) * page
		now, earlier := content[off:off+page], zeros
		if e.earlier[name] != nil {
			earlier = e.earlier[name][off : off+page]
		}
		bad := slices.Clone(now)
		switch (how + try/1000) % 4 {
		case 0: // a bit flip
			bad[e.rng.IntN(page)] ^= 1 << e.rng.IntN(8)
		case 1: // a lost write
			copy(bad, earlier)
		case 2: // a torn write
			copy(bad, earlier[:(1+e.rng.IntN(7))*512])
		case 3: // a misdirected write
			copy(bad, content[e.rng.IntN(len(content)/page)*page:])
		}
		if !bytes.Equal(now, zeros) && !bytes.Equal(now, bad) && overwrite(name, bad, off) == nil {
			copy(now, bad)
			n, how, e.injected = n-1, how+1, e.injected+1
		}
	}
}

func overwrite(name string, p []byte, off int) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(p, int64(off))
	return errors.Join(err, f.Close())
}

// loseRange damages the first page on both replicas. Only that page may fail, and only until it is overwritten.
func (e *corruptionEnv) loseRange() {
	warns := func(ranges string) bool {
		return strings.Contains(e.Argon(e.S(1), "status"), "volume v is damaged: bytes "+ranges)
	}
	e.attached(e.S(1), func(c *nbdclient.Client) {
		e.write(c, 0, page)
		e.Argon(e.S(1), "snapshot", "create", "v", "shared")
		for i := range 2 {
			for name := range e.files(e.holder(i), "*.data") {
				e.must(overwrite(name, []byte("damage"), 0))
			}
		}
		if _, err := c.ReadAt(make([]byte, page), 0); err == nil {
			e.T.Error("the lost page is readable")
		}
		e.verify(c, page)
		e.Eventually("the status has a warning", func() bool { return warns("0-4095, 0-4095 of snapshot") })
		e.Argon(e.S(1), "snapshot", "rm", "v", "shared")
		e.write(c, 0, page)
		e.verify(c, 0)
		e.Eventually("the warning is gone", func() bool { return !warns("") })
	})
}

// checksumErrors returns the sum of the checksum errors of all disks.
func checksumErrors(c *harness.Cluster) (sum uint64) {
	res, err := c.Status(c.S(1))
	if err != nil {
		c.T.Fatal(err)
	}
	for _, s := range res.GetServers() {
		for _, d := range s.GetServer().GetDisks() {
			sum += d.GetChecksumErrors()
		}
	}
	return sum
}
