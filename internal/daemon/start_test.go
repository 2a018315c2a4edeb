package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
)

// statusRecorder is a Supervisor that records the status lines for the service manager.
type statusRecorder struct {
	Supervisor
	statuses chan string
}

func (g statusRecorder) Status(_ context.Context, serving bool, text string) error {
	g.statuses <- fmt.Sprint(serving, " ", text)
	return nil
}

// A server waits while its clock is wrong in either direction, and continues once the clock is set.
func TestWaitsForClock(t *testing.T) {
	o := cluster.Options{
		Dir: t.TempDir(), Address: fmt.Sprintf("127.%d.%d.1", 64+rand.IntN(128), rand.IntN(256)),
		Ports: identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443}, Log: slog.New(slog.DiscardHandler),
	}
	made, err := cluster.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := made.CheckClock(); err != nil {
		t.Errorf("CheckClock before Init: %v", err)
	}
	if _, err := made.Init(t.Context(), &argonv1.InitRequest{ClusterName: "test", ServerName: "s1"}); err != nil {
		t.Fatal(err)
	}
	if err := made.Stop(); err != nil {
		t.Fatal(err)
	}
	var wrong atomic.Int64
	o.Now = func() time.Time { return time.Now().Add(time.Duration(wrong.Load())) }
	m, err := cluster.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	for name, by := range map[string]time.Duration{"far behind": -20 * 365 * 24 * time.Hour, "far ahead": 50 * 365 * 24 * time.Hour} {
		wrong.Store(int64(by))
		recorder := statusRecorder{statuses: make(chan string, 1)}
		server := &Options{Supervisor: recorder, Log: slog.New(slog.DiscardHandler)}
		done := make(chan error, 1)
		go func() { done <- server.await(t.Context(), m.CheckClock) }()
		select {
		case told := <-recorder.statuses:
			if !strings.HasPrefix(told, "false waiting: ") || !strings.Contains(told, "set the clock") {
				t.Errorf("%s: status = %q", name, told)
			}
		case err := <-done:
			t.Fatalf("%s: await returned without waiting: %v", name, err)
		}
		wrong.Store(0)
		if err := <-done; err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A server that has just opened the catalog can lose quorum again, which must not stop it.
func TestBuildNeedsNoQuorum(t *testing.T) {
	o := Options{
		Dir: t.TempDir(), RunDir: t.TempDir(), Address: fmt.Sprintf("127.%d.%d.1", 64+rand.IntN(128), rand.IntN(256)),
		Hypervisor: &fake.Hypervisor{}, Supervisor: nopSupervisor{}, Log: slog.New(slog.DiscardHandler),
	}
	g, err := acquirePrerequisites(t.Context(), &o)
	must(t, err)
	defer g.lock.Close()
	s := newServer(o, g, func() {})
	_, err = s.member.Init(t.Context(), &argonv1.InitRequest{ClusterName: "test", ServerName: "s1"})
	must(t, err)
	defer s.stopMember()
	expired, cancel := context.WithTimeout(t.Context(), 0) // Every read of the catalog now times out.
	defer cancel()
	m, err := s.build(expired)
	must(t, err)
	m.close(o.Log)
}

func TestIsTransient(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{unix.ENOSPC, true},
		{unix.EROFS, true},
		{certs.ErrClock, true},
		{errInUse, true},
		{unix.EACCES, false},
		{identity.ErrRemoved, false},
		{identity.ErrLayout, false},
	} {
		if got := isTransient(fmt.Errorf("wrapped: %w", errors.Join(tt.err, errors.New("another error")))); got != tt.want {
			t.Errorf("%v: %v", tt.err, got)
		}
	}
}
