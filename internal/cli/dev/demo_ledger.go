package dev

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// ledgerWatch follows the consoles of guests that run test/guest/ledger on one share. It is safe for
// concurrent use.
type ledgerWatch struct {
	// ctx ends when the watch is stopped or a check fails.
	ctx  context.Context
	fail context.CancelCauseFunc
	done sync.WaitGroup

	mu      sync.Mutex
	writers map[string]string // machine names, by record number
	counts  map[string]int    // numbers of records, by machine name
	stall   time.Duration
}

func newLedgerWatch() *ledgerWatch {
	w := &ledgerWatch{writers: map[string]string{}, counts: map[string]int{}}
	w.ctx, w.fail = context.WithCancelCause(context.Background())
	return w
}

func (w *ledgerWatch) stop() {
	w.fail(nil)
	w.done.Wait()
}

// run types a command at a machine's console once the guest has an address, and follows its output.
func (w *ledgerWatch) run(s *devcluster.Server, machine, command string) error {
	console := s.Command(w.ctx, "machine", "console", machine)
	in, inErr := console.StdinPipe()
	out, err := console.StdoutPipe()
	if err = cmp.Or(err, inErr); err == nil {
		err = console.Start()
	}
	if err != nil {
		return fmt.Errorf("open the console of machine %s: %w", machine, err)
	}
	typeCommand := sync.OnceFunc(func() { fmt.Fprintln(in, command) })
	w.done.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if strings.Contains(lines.Text(), machine+" has address") {
				typeCommand()
			}
			w.observe(machine, lines.Text())
		}
		w.fail(fmt.Errorf("the console of machine %s was closed", machine))
		_ = console.Wait() // The command has exited or was killed.
	})
	return nil
}

var ledgerAck = regexp.MustCompile(`acked (\d+) after (\d+) ms`)

// observe checks one line of output. A record's number is its position in the shared file, so a
// number repeats if a record was lost or if both machines held the lock.
func (w *ledgerWatch) observe(machine, line string) {
	if strings.Contains(line, "ledger failed") {
		w.fail(fmt.Errorf("machine %s: %s", machine, line))
	}
	ack := ledgerAck.FindStringSubmatch(line)
	if ack == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if first, ok := w.writers[ack[1]]; ok {
		w.fail(fmt.Errorf("LOST: machine %s overwrote record %s of machine %s", machine, ack[1], first))
	}
	ms, _ := strconv.Atoi(ack[2]) // The pattern admits only digits.
	w.writers[ack[1]], w.stall = machine, max(w.stall, time.Duration(ms)*time.Millisecond)
	w.counts[machine]++
}

// await waits until each machine has appended n more records. It returns the total number of
// records, and the longest time that a record has taken.
func (w *ledgerWatch) await(ctx context.Context, machines []string, n int) (records int, stall time.Duration, err error) {
	before, _, _ := w.progress()
	for {
		now, records, stall := w.progress()
		if w.ctx.Err() != nil || !slices.ContainsFunc(machines, func(name string) bool { return now[name] < before[name]+n }) {
			return records, stall, context.Cause(w.ctx)
		}
		if err := backoff.Sleep(ctx, countPollInterval); err != nil {
			return 0, 0, fmt.Errorf("wait for records on the share: %w", err)
		}
	}
}

func (w *ledgerWatch) progress() (counts map[string]int, records int, stall time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.counts), len(w.writers), w.stall
}
