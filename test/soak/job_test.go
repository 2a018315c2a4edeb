package soak

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	// writers is the number of concurrent requests that the Ledger sends to a volume.
	writers = 4
	// stallTimeout is how long I/O to a volume may make no progress before the job attaches the
	// volume on another server.
	stallTimeout = 20 * time.Second
	// fioRoundTimeout limits one round of fio writes and verification, which normally takes
	// seconds. The test's Ledger sends its own requests to the same volume. If those requests still
	// complete when the timeout expires, the volume must have left a fio request unanswered.
	fioRoundTimeout = 2 * time.Minute
)

// job runs I/O against one volume. It does so in a series of sessions, each of which attaches the
// volume on a randomly chosen server.
type job struct {
	w      *soakEnv
	name   string
	ledger *Ledger
	rng    *rand.Rand
	fio    fio
	size   int64 // size that the operator has requested
	cuts   uint64

	// The "using" mutex is locked while the job is using the volume. A send on the stopSession
	// channel asks the job to end its current I/O session.
	using       sync.Mutex
	stopSession chan struct{}

	sessions    atomic.Uint64 // sessions that verified the existing data
	progress    atomic.Uint64 // completed requests
	interrupted atomic.Uint64 // sessions that ended with an error
}

func newJob(w *soakEnv, n int, name string) *job {
	return &job{
		w: w, name: name, size: volumeSize,
		ledger:      NewLedger(uint64(n+1), 0, ledgerSize/CellSize, w.seed),
		stopSession: make(chan struct{}, 1),
		rng:         rand.New(rand.NewPCG(w.seed, uint64(100+n))),
	}
}

func (j *job) String() string {
	return fmt.Sprintf("%+v, %d sessions, %d interrupted, fio verified %d of %d rounds",
		j.ledger.Stats(), j.sessions.Load(), j.interrupted.Load(), j.fio.verified, j.fio.round)
}

// run runs sessions until ctx is done. It fails the test if the volume is unavailable for too long.
func (j *job) run(ctx context.Context) {
	lastUsed := time.Now()
	for ctx.Err() == nil {
		waited := time.Now()
		j.using.Lock()
		lastUsed = lastUsed.Add(time.Since(waited))
		j.notePowerCuts()
		used, err := j.session(ctx, j.server())
		j.notePowerCuts()
		j.using.Unlock()
		if used {
			lastUsed = time.Now()
		}
		switch {
		case errors.Is(err, ErrViolation):
			j.w.T.Errorf("%s: %v", j.name, err)
			return
		case used && err != nil && ctx.Err() == nil:
			j.interrupted.Add(1)
			j.w.logf("%s: %v", j.name, err)
		}
		if time.Since(lastUsed) > 2*harness.Timeout {
			j.w.T.Errorf("%s was unavailable for %v: %v", j.name, time.Since(lastUsed), err)
			return
		}
		sleep(ctx, 300*time.Millisecond)
	}
}

// notePowerCuts informs the Ledger of the power cuts since the previous call. Cuts that happened
// while the job was disconnected from the volume also count, because the job's last connection
// might have ended uncleanly.
func (j *job) notePowerCuts() {
	if now := j.w.cuts.Load(); now != j.cuts {
		j.cuts = now
		j.ledger.NotePowerCut()
	}
}

// pause ends the current session and prevents new ones until release is called.
func (j *job) pause() (release func()) {
	select {
	case j.stopSession <- struct{}{}:
	default:
	}
	j.using.Lock()
	select {
	case <-j.stopSession: // there was no session to end
	default:
	}
	return j.using.Unlock
}

// server picks a random server, preferring one without an active fault.
func (j *job) server() *devcluster.Server {
	all := j.w.Servers()
	s := all[j.rng.IntN(len(all))]
	for range 5 {
		if !j.w.hasFault(s.Name) {
			break
		}
		s = all[j.rng.IntN(len(all))]
	}
	return s
}

// session attaches the volume on server s and runs I/O against it for a while. The first result
// reports whether the I/O could start.
func (j *job) session(ctx context.Context, s *devcluster.Server) (used bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c, err := connect(ctx, s, j.name)
	if err != nil {
		return false, err
	}
	defer c.close()
	client, err := c.dial(ctx)
	if err != nil {
		return false, err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() { j.watch(ctx, cancel) })
	stop := context.AfterFunc(ctx, client.Abort)
	defer stop()
	fail := func(err error) { cancel(fmt.Errorf("on %s: %w", s.Name, err)) }

	answered := func() { j.progress.Add(1) }
	if err := j.ledger.Verify(client, answered); err != nil {
		fail(err)
		return false, context.Cause(ctx)
	}
	j.sessions.Add(1)
	until := time.After(time.Duration(5+j.rng.IntN(30)) * time.Second)
	enough, done := make(chan struct{}), make(chan struct{})
	var work sync.WaitGroup
	for range writers {
		work.Go(func() {
			if err := j.ledger.Work(client, enough, answered); err != nil {
				fail(err)
			}
		})
	}
	work.Go(func() {
		if err := j.fio.run(ctx, c.uri, enough, j); err != nil {
			fail(err)
		}
	})
	go func() { work.Wait(); close(done) }()
	select {
	case <-until:
	case <-j.stopSession:
	case <-ctx.Done():
	}
	close(enough)
	<-done
	if ctx.Err() != nil {
		return true, context.Cause(ctx)
	}
	return true, nil
}

// watch cancels a session that makes no progress.
func (j *job) watch(ctx context.Context, cancel context.CancelCauseFunc) {
	for ctx.Err() == nil {
		before := j.progress.Load()
		sleep(ctx, stallTimeout)
		if j.progress.Load() == before {
			cancel(fmt.Errorf("no progress for %v", stallTimeout))
		}
	}
}

// fio writes its own pattern in rounds and verifies each round.
type fio struct {
	round, verified int
	pending         bool // a round was written and flushed but not yet verified
}

// fioBlocks lists the block sizes that fio rounds cycle through.
var fioBlocks = []string{"4k", "512", "64k", "4k"}

func (f *fio) run(ctx context.Context, uri string, enough <-chan struct{}, j *job) error {
	for {
		select {
		case <-enough:
			return nil
		default:
		}
		if !f.pending {
			f.round++
			if err := f.start(ctx, uri, j, "--do_verify=0", "--fsync=64", "--end_fsync=1"); err != nil {
				return fmt.Errorf("fio: write round %d: %w", f.round, err)
			}
			f.pending = true
			continue
		}
		if err := f.start(ctx, uri, j, "--verify_only=1"); err != nil {
			return fmt.Errorf("fio: verify round %d: %w", f.round, err)
		}
		f.pending = false
		f.verified++
	}
}

func (f *fio) start(ctx context.Context, uri string, j *job, args ...string) error {
	mode := "randwrite"
	if f.round%3 == 2 {
		mode = "randtrimwrite"
	}
	dir, err := os.MkdirTemp("", "soak-fio-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	round, cancel := context.WithTimeout(ctx, fioRoundTimeout)
	defer cancel()
	cmd := exec.CommandContext(round, "fio", append([]string{
		"--name=soak", "--ioengine=nbd", "--uri=" + uri, "--rw=" + mode, "--verify=crc32c", "--verify_fatal=1", "--thread=1",
		"--bs=" + fioBlocks[f.round%len(fioBlocks)], fmt.Sprint("--offset=", fioOffset), "--size=4M",
		"--iodepth=" + map[string]string{"randwrite": "16", "randtrimwrite": "1"}[mode],
		fmt.Sprint("--randseed=", j.w.seed%1e9+uint64(f.round)), "--rate_iops=2000",
	}, args...)...)
	cmd.Dir = dir
	cmd.WaitDelay = 2 * time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err = cmd.Run()
	j.progress.Add(1)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case round.Err() != nil:
		return fmt.Errorf("%w: fio request unanswered for %v", ErrViolation, fioRoundTimeout)
	case strings.Contains(out.String(), "verify:") || strings.Contains(out.String(), "verify failed"):
		return fmt.Errorf("%w: %s", ErrViolation, firstLines(out.String(), 20))
	case err != nil:
		return fmt.Errorf("%w: %s", err, firstLines(out.String(), 8))
	}
	return nil
}

// connection is a running `argon volume connect`.
type connection struct {
	uri   string
	close func()
}

// connectTimeout bounds how long a server may take to attach a volume.
const connectTimeout = 30 * time.Second

func connect(ctx context.Context, s *devcluster.Server, volume string) (*connection, error) {
	ctx, cancel := context.WithCancel(ctx)
	cmd := s.Command(ctx, "volume", "connect", volume)
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGINT) }
	cmd.WaitDelay = 2 * time.Second
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		return nil, fmt.Errorf("volume connect on %s: %w", s.Name, err)
	}
	giveUp := time.AfterFunc(connectTimeout, cancel)
	lines := bufio.NewScanner(out)
	if lines.Scan() && giveUp.Stop() {
		return &connection{uri: lines.Text(), close: func() {
			cancel()
			_ = cmd.Wait() // exits on the interrupt, or because its server is gone
		}}, nil
	}
	cancel()
	_ = cmd.Wait()
	return nil, fmt.Errorf("volume connect on %s: no response: %s", s.Name, firstLines(stderr.String(), 2))
}

func (c *connection) dial(ctx context.Context) (*nbdclient.Client, error) {
	u, err := url.Parse(c.uri)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return nbdclient.Dial(ctx, u.Query().Get("socket"), nbdclient.Options{})
}
