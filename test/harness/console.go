package harness

import (
	"bytes"
	"io"
	"os/exec"
	"regexp"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Console is `argon machine console`. Its methods fail the test.
type Console struct {
	c     *Cluster
	stdin io.Writer
	out   *Buffer
	// answers: a shell does.
	answers bool
}

// Console opens a machine's console by way of a server, until the test ends.
func (c *Cluster) Console(s *devcluster.Server, machine string) *Console {
	c.T.Helper()
	cmd := exec.Command(Binary(c.T), "--dir", s.Dir, "machine", "console", machine)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		c.T.Fatal(err)
	}
	out := &Buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	})
	return &Console{c: c, stdin: stdin, out: out}
}

// Say types, once a shell answers: the first that is typed while a guest boots may be lost, or a part of it.
func (k *Console) Say(s string) {
	k.c.T.Helper()
	if !k.answers {
		var asked time.Time
		k.c.Eventually("a shell answers at the console", func() bool {
			if time.Since(asked) > time.Second {
				asked = time.Now()
				k.write("\necho a shell answers $((6 * 7))\n")
			}
			return bytes.Contains(k.out.Bytes(), []byte("a shell answers 42"))
		})
		k.answers = true
	}
	k.write(s)
}

func (k *Console) write(s string) {
	k.c.T.Helper()
	if _, err := k.stdin.Write([]byte(s)); err != nil {
		k.c.T.Fatal(err)
	}
}

// Hear waits until something has been printed.
func (k *Console) Hear(s string) {
	k.c.T.Helper()
	k.c.Eventually("the console shows "+s, func() bool { return bytes.Contains(k.out.Bytes(), []byte(s)) })
}

// Find waits until something that matches has been printed, and returns its groups.
func (k *Console) Find(pattern string) (found []string) {
	k.c.T.Helper()
	re := regexp.MustCompile(pattern)
	k.c.Eventually("the console shows "+pattern, func() bool {
		found = re.FindStringSubmatch(string(k.out.Bytes()))
		return found != nil
	})
	return found
}

// Heard is what was printed so far.
func (k *Console) Heard() []byte { return k.out.Bytes() }

// Buffer is written by one goroutine and read by another.
type Buffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

// Bytes is a copy of what was written so far.
func (b *Buffer) Bytes() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return bytes.Clone(b.buf.Bytes())
}
