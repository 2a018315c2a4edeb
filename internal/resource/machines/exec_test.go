package machines

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/resource"
)

var errNoShim = errors.New("no shim")

// unreachableInstances fails every command without reading its input.
type unreachableInstances struct{ resource.Instances }

func (unreachableInstances) Exec(context.Context, string, container.ExecOptions) (container.Exit, error) {
	return container.Exit{}, errNoShim
}

// oneInputStream has one message with input.
type oneInputStream struct{ received bool }

func (*oneInputStream) Send(*argonv1.ExecInAppResponse) error { return nil }

func (s *oneInputStream) Receive() (*argonv1.ExecInAppRequest, error) {
	if s.received {
		return nil, io.EOF
	}
	s.received = true
	return &argonv1.ExecInAppRequest{Input: []byte("unread")}, nil
}

// synctest fails the test if the goroutine that writes the input stays blocked.
func TestFailedExecLeavesNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, start := &resource.Env{Instances: unreachableInstances{}}, &argonv1.ExecInAppRequest_Start{Command: []string{"cat"}}
		if err := ExecHere(t.Context(), env, &catalogv1.Machine{}, &oneInputStream{}, start); !errors.Is(err, errNoShim) {
			t.Errorf("got %v, want %v", err, errNoShim)
		}
	})
}
