package machine

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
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
	hypervisor.GuestAgent
	err error
}

func (r refusingAgent) SetClock(context.Context) error { return r.err }

func TestGuestAgentErrorInEvent(t *testing.T) {
	const directive = "%999[1]s"
	w := agenttest.NewCatalog(t)
	handle, err := new(fake.Hypervisor).Start(t.Context(), hypervisor.Spec{ID: "m-1"})
	if err != nil {
		t.Fatal(err)
	}
	after := guestPause{machine: &catalogv1.Machine{Meta: &argonv1.Meta{Id: "m", Name: "m"}}, since: noon}
	a := &monitor{Env: w.Env("a")}
	a.Tick = time.Millisecond
	a.setClock(t.Context(), &guest{handle: handle}, refusingAgent{err: errors.New(strings.Repeat(directive, 1000))}, after)
	if message := w.AwaitEvent("machine", "m", "machine-clock-behind"); len(message) > 5000 || !strings.Contains(message, directive) {
		t.Errorf("got a message of %d bytes, want a short one with the guest's text: %.200q", len(message), message)
	}
}
