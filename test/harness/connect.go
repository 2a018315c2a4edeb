package harness

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Connect runs `argon volume connect` on a server. It returns the URI that the command prints, and
// a disconnect function that interrupts the command. The disconnect function is also called at the
// end of the test. If the command prints no URI, the error contains the command's stderr.
func (c *Cluster) Connect(s *devcluster.Server, volume string) (uri string, disconnect func(), err error) {
	c.T.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, Binary(c.T), "--dir", s.Dir, "volume", "connect", volume)
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGINT) }
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		c.T.Fatal(err)
	}
	disconnect = func() {
		cancel()
		_ = cmd.Wait() // The command was interrupted or its server is gone.
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		for word := range strings.FieldsSeq(lines.Text()) {
			if strings.HasPrefix(word, "nbd+unix:") {
				c.T.Cleanup(disconnect)
				return word, disconnect, nil
			}
		}
	}
	disconnect()
	return "", nil, fmt.Errorf("volume connect on %s: %s", s.Name, strings.TrimSpace(stderr.String()))
}
