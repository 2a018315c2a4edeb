package harness

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"os/exec"
	"regexp"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Console is a running `argon machine console` command. Its methods fail the test on error.
type Console struct {
	c     *Cluster
	stdin io.Writer
	out   *Buffer
	// shellReady is true once a shell has responded.
	shellReady bool
}

// Console opens a machine's console through a server. It stays open until the test ends.
func (c *Cluster) Console(s *devcluster.Server, machine string) *Console {
	c.T.Helper()
	return c.console(s, "machine", "console", machine)
}

// Shell is like Console, but starts a shell in an instance of an app.
func (c *Cluster) Shell(s *devcluster.Server, app string) *Console {
	c.T.Helper()
	return c.console(s, "app", "exec", app, "--", "bash")
}

func (c *Cluster) console(s *devcluster.Server, args ...string) *Console {
	c.T.Helper()
	cmd := exec.Command(Binary(c.T), append([]string{"--dir", s.Dir}, args...)...)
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
		_ = cmd.Wait() // The process was killed.
	})
	return &Console{c: c, stdin: stdin, out: out}
}

// logConsoles logs the tail of each machine's console, as far as server s can read them.
func (c *Cluster) logConsoles(ctx context.Context, s *devcluster.Server) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	api, err := s.Client()
	if err != nil {
		return
	}
	defer api.Close()
	machines, _ := client.List[*argonv1.Machine](ctx, api, "", nil)
	for _, m := range machines {
		short, cancel := context.WithTimeout(ctx, 3*time.Second)
		out, _ := s.Exec(short, "machine", "console", m.GetMeta().GetName()) // It runs until it is killed.
		cancel()
		c.T.Logf("machine %s, console tail:\n%s", m.GetMeta().GetName(), out[max(0, len(out)-3000):])
	}
}

// Send types the string s at the console. It first waits for a shell to respond, because input may
// be partly or wholly lost while the guest boots.
func (k *Console) Send(s string) {
	k.c.T.Helper()
	if !k.shellReady {
		var asked time.Time
		k.c.Eventually("a shell responds on the console", func() bool {
			if time.Since(asked) > time.Second {
				asked = time.Now()
				k.write("\necho a shell answers $((6 * 7))\n")
			}
			return bytes.Contains(k.out.Bytes(), []byte("a shell answers 42"))
		})
		k.shellReady = true
	}
	k.write(s)
}

func (k *Console) write(s string) {
	k.c.T.Helper()
	if _, err := k.stdin.Write([]byte(s)); err != nil {
		k.c.T.Fatal(err)
	}
}

// Expect waits until the console has printed s.
func (k *Console) Expect(s string) {
	k.c.T.Helper()
	k.c.Eventually("the console shows "+s, func() bool { return bytes.Contains(k.out.Bytes(), []byte(s)) })
}

// Find waits until the console output matches pattern and returns the submatches.
func (k *Console) Find(pattern string) (found []string) {
	k.c.T.Helper()
	re := regexp.MustCompile(pattern)
	defer func() {
		if found == nil {
			output := k.Output()
			k.c.T.Logf("console tail:\n%s", output[max(0, len(output)-2000):])
		}
	}()
	k.c.Eventually("the console shows "+pattern, func() bool {
		found = re.FindStringSubmatch(string(k.out.Bytes()))
		return found != nil
	})
	return found
}

// Succeeds runs a shell command in the guest, and reports whether it exited with 0.
func (k *Console) Succeeds(command string) bool {
	k.c.T.Helper()
	id := rand.Text()[:8] // The output may include the results of earlier consoles.
	k.Send(command + "; echo " + id + " exited $?.\n")
	return k.Find(id + ` exited (\d+)\.`)[1] == "0"
}

// Output returns the console output so far.
func (k *Console) Output() []byte { return k.out.Bytes() }

// Buffer is a byte buffer that is safe for concurrent use.
type Buffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

// Bytes returns a copy of the data written so far.
func (b *Buffer) Bytes() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return bytes.Clone(b.buf.Bytes())
}
