package rpc

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// fakeGuests has a single guest, for the running machine. Its display echoes its input.
type fakeGuests struct {
	resets int
	mu     sync.Mutex
	calls  []string
	freeze error
	thawed chan struct{}
}

func (f *fakeGuests) called(what string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, what)
	if what == "thaw" && f.thawed != nil {
		close(f.thawed)
		f.thawed = nil
	}
}

func (f *fakeGuests) Display(_ context.Context, machineID string) (io.ReadWriteCloser, error) {
	if machineID == "" {
		return nil, fs.ErrNotExist
	}
	ours, theirs := net.Pipe()
	go func() {
		_, _ = io.WriteString(theirs, "RFB 003.008\n")
		_, _ = io.Copy(theirs, theirs)
		_ = theirs.Close()
	}()
	return ours, nil
}

func (f *fakeGuests) Screenshot(context.Context, string) ([]byte, error) {
	return []byte(strings.Repeat("picture", 100_000)), nil
}

func (f *fakeGuests) Freeze(context.Context, string) error {
	f.called("freeze")
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.freeze
}

func (f *fakeGuests) Reset(context.Context, string) error {
	f.resets++
	return nil
}

func (f *fakeGuests) Thaw(context.Context, string) error {
	f.called("thaw")
	return nil
}

// withMachine returns a fixture with a machine that runs on the local server.
func withMachine(t *testing.T) (*fixture, *fakeGuests) {
	t.Helper()
	w := newFixture(t)
	guests := w.env.Guests.(*fakeGuests)
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "A"}, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}))
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "N", Name: "off"}}))
	return w, guests
}

func TestDisplay(t *testing.T) {
	w, _ := withMachine(t)
	stream := opened(w.machines.Display(t.Context()))
	w.must(stream.Send(&argonv1.DisplayRequest{Name: "web", Data: []byte("first")}))
	for got, want := "", "RFB 003.008\nfirst"; got != want; {
		m, err := stream.Receive()
		w.must(err)
		if got += string(m.GetData()); !strings.HasPrefix(want, got) {
			t.Fatalf("got %q", got)
		}
	}
	w.must(stream.CloseRequest())
	w.must(stream.CloseResponse())

	for name, code := range map[string]connect.Code{"off": connect.CodeFailedPrecondition, "none": connect.CodeNotFound} {
		stream := opened(w.machines.Display(t.Context()))
		_ = stream.Send(&argonv1.DisplayRequest{Name: name})
		_, err := stream.Receive()
		wantError(t, err, code, name)
		_ = stream.CloseRequest()
		_ = stream.CloseResponse()
	}
}

func TestScreenshot(t *testing.T) {
	w, _ := withMachine(t)
	stream, err := w.machines.Screenshot(t.Context(), &argonv1.ScreenshotRequest{Name: "web"})
	w.must(err)
	var got []byte
	for stream.Receive() {
		got = append(got, stream.Msg().GetData()...)
	}
	if stream.Err() != nil || string(got) != strings.Repeat("picture", 100_000) {
		t.Errorf("got %d bytes, %v", len(got), stream.Err())
	}
}

// File systems stay frozen until the caller disconnects, and are always thawed.
func TestQuiesce(t *testing.T) {
	w, guests := withMachine(t)
	ctx, cancel := context.WithCancel(t.Context())
	thawed := make(chan struct{})
	guests.thawed = thawed
	stream, err := w.machines.QuiesceMachine(ctx, &argonv1.QuiesceMachineRequest{Name: "web"})
	w.must(err)
	if !stream.Receive() {
		t.Fatal(stream.Err())
	}
	cancel()
	<-thawed
	_ = stream.Close()

	guests.calls, guests.freeze = nil, errors.New("freeze failed")
	stream, err = w.machines.QuiesceMachine(t.Context(), &argonv1.QuiesceMachineRequest{Name: "web"})
	w.must(err)
	if stream.Receive() || stream.Err() == nil || strings.Join(guests.calls, " ") != "freeze thaw" {
		t.Errorf("after a failed freeze: error %v, calls %v", stream.Err(), guests.calls)
	}
	_ = stream.Close()
}

func TestQuiesced(t *testing.T) {
	w, guests := withMachine(t)
	boom := errors.New("boom")
	for name, c := range map[string]struct {
		freeze, do error
		server     string
		quiet      bool
		calls      string
	}{
		"rests":        {nil, nil, "A", true, "freeze do thaw"},
		"do fails":     {nil, boom, "A", true, "freeze do thaw"},
		"freeze fails": {boom, nil, "A", false, "freeze thaw do"},
		"no agent":     {hypervisor.ErrNoAgent, nil, "A", false, "freeze do"},
		"not running":  {nil, nil, "", false, "do"},
		"no guest":     {fs.ErrNotExist, nil, "A", false, "freeze do"},
	} {
		t.Run(name, func(t *testing.T) {
			guests.calls, guests.freeze = nil, c.freeze
			notQuiet, err := volumes.NewFreezer().WithFrozen(t.Context(), w.env, &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M"}, Assignment: &catalogv1.Assignment{ServerId: c.server}}, func() error {
				guests.called("do")
				return c.do
			})
			if quiet := notQuiet == nil; quiet != c.quiet || !errors.Is(err, c.do) || strings.Join(guests.calls, " ") != c.calls {
				t.Errorf("quiesced = %v, error %v, calls %v", quiet, err, guests.calls)
			}
		})
	}
}
