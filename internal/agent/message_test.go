package agent

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestHostileReasonIsSanitized(t *testing.T) {
	for name, text := range map[string]string{
		"long":          strings.Repeat("x", 1<<20),
		"multi-byte":    strings.Repeat("€", 1<<20),
		"invalid UTF-8": "\xff\xfe",
	} {
		m, o := placed(wantRunning), observation{state: stateFailed, reason: "start" + text + "cause"}
		o.apply(m, "a", noon)
		data, err := proto.Marshal(m)
		if reason := m.GetStatus().GetReason(); err != nil || len(data) > 8<<10 || !strings.HasPrefix(reason, "start") || !strings.HasSuffix(reason, "cause") {
			t.Errorf("%s: record of %d bytes with reason %.40q: %v", name, len(data), reason, err)
		}
		if o.apply(m, "a", noon) {
			t.Errorf("%s: the same observation changed the status again", name)
		}
	}
}

// refusingAgent is a guest agent that fails to set the clock.
type refusingAgent struct {
	hypervisor.Talker
	err error
}

func (r refusingAgent) SetClock(context.Context) error { return r.err }

func TestGuestAgentErrorInEvent(t *testing.T) {
	const directive = "%999[1]s"
	w := newWorld(t, "a")
	w.create(1, "a")
	after := stop{machine: w.runs(0), since: noon}
	a := &Agent{Options: Options{Store: w.store, ServerID: "a", Tick: time.Millisecond, Log: slog.New(slog.DiscardHandler)}}
	a.setClock(t.Context(), &guest{handle: w.hosts["a"].guest()}, refusingAgent{err: errors.New(strings.Repeat(directive, 1000))}, after)
	if message := w.tellsOf("machine", "m", "machine-clock-behind"); len(message) > 5000 || !strings.Contains(message, directive) {
		t.Errorf("got a message of %d bytes, want a short one with the guest's text: %.200q", len(message), message)
	}
}
