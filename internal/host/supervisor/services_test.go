package supervisor

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestServicesAreRestartedButNeverFenced(t *testing.T) {
	w := newHarness(t, "")
	nextPID := func(previous int) (pid int) {
		w.waitUntil("the service has started", func() bool {
			text, _ := os.ReadFile(filepath.Join(w.dir, "osd"))
			pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
			return pid != previous
		})
		return pid
	}
	w.must("ready")
	w.must("service osd") // There is no lease yet.
	service := nextPID(0)

	w.must("deadline 1h")
	guest, daemon := w.must("start a"), w.must("pid")
	w.must("lower 0s")
	w.waitFenced(guest)
	w.signal(daemon, unix.SIGKILL)
	w.waitExited(daemon)
	w.must("service osd")
	w.waitFrozen(service, false)

	w.must("service proxy another-group")
	w.must("service osd")
	w.waitFrozen(service, false)

	w.signal(service, unix.SIGKILL) // This fails if the first process has not survived.
	service = nextPID(service)
	w.must("service other")
	w.waitExited(service)
}
