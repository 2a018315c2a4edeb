package harness

import (
	"context"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// QEMUs returns a machine's QEMU processes on all servers, including frozen ones.
func (c *Cluster) QEMUs(machine string) []devcluster.Guest {
	guests, err := c.MachineGuests(machine)
	if err != nil {
		c.T.Error(err)
	}
	return guests
}

// Executing returns the guests that can execute, which excludes frozen ones.
func Executing(guests []devcluster.Guest) []devcluster.Guest {
	return slices.DeleteFunc(slices.Clone(guests), func(g devcluster.Guest) bool { return !g.Executing() })
}

// WatchExclusive checks at the given interval, until the test ends, that two guests of a machine
// never execute at the same time. The machine must not migrate meanwhile.
func (c *Cluster) WatchExclusive(machine string, every time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			// Guests that pass both checks executed at the same time.
			if both := Executing(Executing(c.QEMUs(machine))); len(both) > 1 {
				c.T.Errorf("machine %s executes on %s and %s at the same time", machine, both[0].Server.Name, both[1].Server.Name)
				return
			}
			_ = backoff.Sleep(ctx, every)
		}
	})
	c.T.Cleanup(func() {
		cancel()
		wg.Wait()
	})
}

// Events returns the events with the given reason that were recorded since the given time, in no
// particular order.
func (c *Cluster) Events(s *devcluster.Server, reason string, since time.Time) []*argonv1.Event {
	c.T.Helper()
	api, req := c.API(s), &argonv1.ListEventsRequest{Since: timestamppb.New(since)}
	var events []*argonv1.Event
	for {
		res, err := api.Events.ListEvents(c.T.Context(), req)
		if err != nil {
			c.T.Fatal(err)
		}
		events = append(events, slices.DeleteFunc(res.GetEvents(), func(e *argonv1.Event) bool { return e.GetReason() != reason })...)
		if req.PageToken = res.GetNextPageToken(); req.PageToken == "" {
			return events
		}
	}
}

// Oversubscribe starts factor busy processes for each CPU of the host. They run until stop is
// called or the test ends.
func (c *Cluster) Oversubscribe(factor int) (stop func()) {
	c.T.Helper()
	var hogs []*exec.Cmd
	stop = sync.OnceFunc(func() {
		for _, hog := range hogs {
			_ = hog.Process.Kill()
		}
		for _, hog := range hogs {
			_ = hog.Wait() // The process was killed.
		}
	})
	c.T.Cleanup(stop)
	for range factor * runtime.NumCPU() {
		// The loop also ends if the test binary is killed. A separate session keeps the scheduler's
		// autogroup feature from giving all busy processes a single share.
		hog := exec.Command("sh", "-c", "while kill -0 $PPID; do :; done")
		hog.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := hog.Start(); err != nil {
			c.T.Fatal(err)
		}
		hogs = append(hogs, hog)
	}
	return stop
}
