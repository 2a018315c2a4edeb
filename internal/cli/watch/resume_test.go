package watch

import (
	"errors"
	"testing"

	"connectrpc.com/connect"
)

func TestReconnectingGivesUp(t *testing.T) {
	down := connect.NewError(connect.CodeUnavailable, errors.New("down"))
	for _, everConnected := range []bool{false, true} {
		attempts := 0
		err := reconnecting(t.Context(), reconnectFirst/2, func() (bool, error) {
			attempts++
			return everConnected && attempts == 1, down
		})
		if errors.Is(err, errConnectionLost) != everConnected || !everConnected && attempts != 1 {
			t.Errorf("connected %v: %v after %d attempts", everConnected, err, attempts)
		}
	}
}

func TestPollOutlastsAnOutage(t *testing.T) {
	replies := []error{nil, connect.NewError(connect.CodeUnavailable, nil), nil}
	err := Poll(t.Context(), func() (done bool, err error) {
		err, replies = replies[0], replies[1:]
		return len(replies) == 0, err
	})
	if err != nil || len(replies) > 0 {
		t.Errorf("Poll = %v, with %d replies left", err, len(replies))
	}
}
