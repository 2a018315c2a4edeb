package rpc

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// A stopped machine's console log is read from the server that last ran it.
func TestReadConsoleLog(t *testing.T) {
	w := newFixture(t)
	for id, m := range map[string]*catalogv1.Machine{
		"N": {Assignment: &catalogv1.Assignment{LastServerId: "A"}}, "O": {Assignment: &catalogv1.Assignment{LastServerId: "A"}}, "P": {}, "Q": {Assignment: &catalogv1.Assignment{LastServerId: "gone"}}, "R": {Assignment: &catalogv1.Assignment{LastServerId: "A", ServerId: "B"}},
	} {
		m.Meta = &argonv1.Meta{Id: id, Name: "m" + id}
		w.must(w.store.Machines.Create(t.Context(), m))
	}
	for _, tt := range []struct {
		name string
		code connect.Code
		want string
	}{
		{"mN", 0, "bye"},
		{"mO", connect.CodeFailedPrecondition, "no saved console log"},
		{"mP", connect.CodeFailedPrecondition, "[START machine mP]"},
		{"mQ", connect.CodeFailedPrecondition, "no saved console log"},
		{"mR", connect.CodeFailedPrecondition, "[OPEN_CONSOLE machine mR]"},
		{"nope", connect.CodeNotFound, "nope"},
	} {
		res, err := call(t, w.machines.ReadConsoleLog, &argonv1.ReadConsoleLogRequest{Name: tt.name})
		if tt.code != 0 {
			wantError(t, err, tt.code, tt.want)
		} else if err != nil || string(res.GetData()) != tt.want {
			t.Errorf("%s: %q, %v", tt.name, res.GetData(), err)
		}
	}
}
