package clusters

import (
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestCheckSettings(t *testing.T) {
	resourcetest.WantError(t, checkSettings(nil), 0, "")
	seconds := func(n int) *durationpb.Duration { return durationpb.New(time.Duration(n) * time.Second) }
	resourcetest.WantError(t, checkSettings(&argonv1.Settings{Lease: seconds(1), ReplicaGrace: seconds(5), VoterGrace: seconds(5)}), 0, "")
	resourcetest.WantError(t, checkSettings(&argonv1.Settings{Lease: seconds(61)}), connect.CodeInvalidArgument, "lease")
	resourcetest.WantError(t, checkSettings(&argonv1.Settings{VoterGrace: seconds(1 << 31)}), connect.CodeInvalidArgument, "voter grace")
}
