package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// monitorState is the migration status and the run state of a scripted QEMU.
type monitorState struct{ migration, run string }

// monitorStep describes a state change triggered by a command.
type monitorStep struct {
	command string
	next    monitorState
}

// serveScript answers QMP commands until conn is closed, and returns the final state. The steps are
// processed in order: after serveScript answers a step's command, it applies that step's state
// change.
func serveScript(conn net.Conn, state monitorState, steps []monitorStep) monitorState {
	fmt.Fprintln(conn, `{"QMP":{}}`)
	for in := json.NewDecoder(conn); ; {
		var request struct {
			Execute string
			ID      json.RawMessage
		}
		if in.Decode(&request) != nil {
			return state
		}
		result := "{}"
		switch request.Execute {
		case "query-migrate-capabilities":
			result = "[]"
		case "query-migrate":
			result = fmt.Sprintf(`{"status":%q}`, state.migration)
		case "query-status":
			result = fmt.Sprintf(`{"status":%q}`, state.run)
		}
		fmt.Fprintf(conn, `{"return":%s,"id":%s}`+"\n", result, request.ID)
		if len(steps) > 0 && steps[0].command == request.Execute {
			state, steps = steps[0].next, steps[1:]
		}
	}
}

// The test replays these races with a scripted QMP server, because in a real QEMU they last only
// microseconds.
func TestGuestResumesDespiteRaces(t *testing.T) {
	stopSending := (*guest).StopSending
	save := func(g *guest, ctx context.Context) error {
		return errors.Join(g.monitor.wait(ctx, g.migrator.migrationDone), g.Resume(ctx))
	}
	cancelSave := func(g *guest, ctx context.Context) error { return errors.Join(g.saver.cancelSave(ctx), g.Resume(ctx)) }
	// lagging returns the steps of a QEMU whose run state has yet to follow the migration's status.
	lagging := func(status string) []monitorStep {
		return []monitorStep{{"query-status", monitorState{status, "postmigrate"}}, {"cont", monitorState{status, "running"}}}
	}
	for _, tt := range []struct {
		name  string
		do    func(*guest, context.Context) error
		start monitorState
		steps []monitorStep
	}{
		{"cancelled just before pre-switchover", stopSending, monitorState{"active", "finish-migrate"}, []monitorStep{
			{"migrate_cancel", monitorState{"cancelling", "finish-migrate"}},
			{"migrate-continue", monitorState{"cancelled", "running"}},
		}},
		{"failure reported before the run state changes", stopSending, monitorState{"failed", "finish-migrate"}, lagging("failed")},
		{"save reported before the run state changes", save, monitorState{"completed", "finish-migrate"}, lagging("completed")},
		{"cancellation reported before the run state changes", cancelSave, monitorState{"cancelled", "finish-migrate"}, lagging("cancelled")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				ours, theirs := net.Pipe()
				var final monitorState
				var serving sync.WaitGroup
				serving.Go(func() { final = serveScript(theirs, tt.start, tt.steps) })
				client, err := qmp.New(ctx, ours, nil)
				if err != nil {
					t.Fatal(err)
				}
				g := New(Options{}).newGuest(&monitor{qmp: client, dialling: make(chan struct{}, 1)})
				err = tt.do(g, ctx)
				_ = ours.Close()
				serving.Wait()
				if err != nil || final.run != "running" {
					t.Errorf("got %v, and a guest in the state %s, want running", err, final.run)
				}
			})
		})
	}
}
