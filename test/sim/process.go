package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file runs the only voter in a process of its own, so that it shares no garbage collector with the simulated servers. The
// World then has one member that does not vote, from which it reads the catalog.

// voterVariable is the environment variable that makes a process a voter. It holds a voterConfig.
const voterVariable = "ARGON_SIM_VOTER"

type voterConfig struct {
	Dir, Network string
	Lease        time.Duration
}

// voterReady is the only message from the voter's process.
type voterReady struct{ ID, Address, Token string }

// voterCommand is a message to the voter's process.
type voterCommand struct {
	// Filled starts the controller.
	Filled bool
	// Up and Down name servers that have started or stopped answering probes.
	Up, Down []string
	Stall    time.Duration
}

// voterProcess is the World's handle to the voter's process. Its methods do nothing if it is nil.
type voterProcess struct {
	voterReady

	cmd *exec.Cmd
	mu  sync.Mutex
	in  io.WriteCloser
}

func startVoterProcess(o Options) (*voterProcess, error) {
	config, err := json.Marshal(voterConfig{o.Dir, o.Network, o.Settings.GetLease().AsDuration()})
	if err != nil {
		return nil, err
	}
	p := &voterProcess{cmd: exec.Command("/proc/self/exe")}
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), voterVariable+"="+string(config)), os.Stderr
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		p.in, err = p.cmd.StdinPipe()
	}
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start the voter's process: %w", err)
	}
	if err := json.NewDecoder(out).Decode(&p.voterReady); err != nil {
		p.close()
		return nil, fmt.Errorf("wait for the voter's process: %w", err)
	}
	return p, nil
}

func (p *voterProcess) send(c voterCommand) {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		_ = json.NewEncoder(p.in).Encode(c) // The simulation notices the loss of its voter soon enough.
	}
}

func (p *voterProcess) close() {
	if p != nil {
		_ = p.in.Close()
		_ = p.cmd.Wait()
	}
}

// RunVoterProcess must be called at the start of a test binary that sets Options.SeparateVoter. It returns at once, unless the
// process is that voter.
func RunVoterProcess() {
	text := os.Getenv(voterVariable)
	if text == "" {
		return
	}
	if err := serveVoter(context.Background(), text); !errors.Is(err, io.EOF) {
		fmt.Fprintln(os.Stderr, "voter:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func serveVoter(ctx context.Context, text string) error {
	var config voterConfig
	if err := json.Unmarshal([]byte(text), &config); err != nil {
		return err
	}
	settings := &argonv1.Settings{}
	if config.Lease != 0 {
		settings.Lease = durationpb.New(config.Lease)
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	w := newWorld(Options{Dir: config.Dir, Network: config.Network, Voters: 1, Settings: settings, Log: log})
	if err := w.formVoters(ctx); err != nil {
		return err
	}
	w.settle()
	address, token, err := w.Invite(ctx, 1)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(os.Stdout).Encode(voterReady{w.firstVoter().member.ID(), address, token}); err != nil {
		return err
	}
	for commands := json.NewDecoder(os.Stdin); ; {
		var c voterCommand
		if err := commands.Decode(&c); err != nil {
			return err
		}
		w.obey(ctx, c)
	}
}

func (w *World) obey(ctx context.Context, c voterCommand) {
	if c.Filled {
		close(w.filled)
	}
	w.mu.Lock()
	for _, id := range c.Up {
		w.servers[id] = &server{}
		w.servers[id].up.Store(true)
	}
	for _, id := range c.Down {
		delete(w.servers, id)
	}
	w.mu.Unlock()
	if c.Stall > 0 {
		_ = w.Stall(ctx, c.Stall) // ctx never ends.
	}
}

// joinVoterProcess starts the voter's process, and gives the World a member that reads the catalog from it.
func (w *World) joinVoterProcess(ctx context.Context) (err error) {
	if w.process, err = startVoterProcess(w.opts); err != nil {
		return err
	}
	v, err := w.newVoter(ctx, 2, func() (string, string, error) { return w.process.Address, w.process.Token, nil })
	if v != nil && v.cancel != nil {
		w.voters = append(w.voters, v)
	}
	for err == nil && v.view.State() == nil {
		err = backoff.Sleep(ctx, checkInterval)
	}
	return err
}
