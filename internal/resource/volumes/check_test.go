package volumes

import (
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestCheckVolumeSize(t *testing.T) {
	image := func(size uint64) cloneSource { return cloneSource{what: "image debian", size: size} }
	for name, c := range map[string]struct {
		size  uint64
		image cloneSource
		want  uint64
		says  string
	}{
		"one MiB":                {size: resource.MiB, want: resource.MiB},
		"nothing":                {says: "a size, a source image or a source snapshot is required"},
		"odd":                    {size: resource.MiB + 512, says: "multiple of 1 MiB"},
		"too large":              {size: 65 << 40, says: "exceeds the maximum"},
		"image size":             {image: image(3 * resource.MiB), want: 3 * resource.MiB},
		"unaligned image size":   {image: image(3*resource.MiB - 512), want: 3 * resource.MiB},
		"larger than the image":  {size: 5 * resource.MiB, image: image(3 * resource.MiB), want: 5 * resource.MiB},
		"smaller than the image": {size: 2 * resource.MiB, image: image(3 * resource.MiB), says: "at least 3.0 MiB"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := checkVolumeSize("v", c.size, c.image)
			if c.says != "" {
				resourcetest.WantError(t, err, connect.CodeInvalidArgument, c.says)
			} else if err != nil || got != c.want {
				t.Errorf("got %d, %v, want %d", got, err, c.want)
			}
		})
	}
}

func TestFindPromotable(t *testing.T) {
	base := func() (*catalog.State, *argonv1.PromoteReplicaRequest) {
		st := catalog.NewState()
		st.Servers.Put("A", &argonv1.Server{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Roles: record.AllRoles()})
		st.Servers.Put("B", &argonv1.Server{Meta: &argonv1.Meta{Id: "B", Name: "b"}, Roles: record.AllRoles()})
		st.Leases.Put("A", &argonv1.Lease{})
		st.Volumes.Put("V", &catalogv1.Volume{
			Meta:       &argonv1.Meta{Id: "V", Name: "data"},
			Attachment: &argonv1.Attachment{ServerId: "A"},
			Replicas:   []*argonv1.Replica{{Id: 1, ServerId: "A", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC}, {Id: 2, ServerId: "B", State: resourcetest.InSync}},
		})
		return st, &argonv1.PromoteReplicaRequest{Volume: "data", Server: "a", AcceptLoss: true}
	}
	for says, c := range map[string]struct {
		code   connect.Code
		change func(*catalog.State, *argonv1.PromoteReplicaRequest)
	}{
		"":                    {0, func(*catalog.State, *argonv1.PromoteReplicaRequest) {}},
		`volume "x" does not`: {connect.CodeNotFound, func(_ *catalog.State, r *argonv1.PromoteReplicaRequest) { r.Volume = "x" }},
		`server "x" does not`: {connect.CodeNotFound, func(_ *catalog.State, r *argonv1.PromoteReplicaRequest) { r.Server = "x" }},
		"--accept-loss":       {connect.CodeFailedPrecondition, func(_ *catalog.State, r *argonv1.PromoteReplicaRequest) { r.AcceptLoss = false }},
		"being removed":       {connect.CodeFailedPrecondition, func(st *catalog.State, _ *argonv1.PromoteReplicaRequest) { st.Volumes.Get("V").Removing = true }},
		"no replica on server a": {connect.CodeFailedPrecondition, func(st *catalog.State, _ *argonv1.PromoteReplicaRequest) {
			st.Volumes.Get("V").Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_CREATING
		}},
		"being served": {connect.CodeFailedPrecondition, func(st *catalog.State, _ *argonv1.PromoteReplicaRequest) {
			st.VolumeStatus.Put("V", &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING})
		}},
	} {
		t.Run(says, func(t *testing.T) {
			st, req := base()
			c.change(st, req)
			v, r, err := findPromotable(st.Relink(), req)
			resourcetest.WantError(t, err, c.code, says)
			if err == nil && (v != st.Volumes.Get("V") || r.GetId() != 1) {
				t.Errorf("got replica %v of volume %v", r, v)
			}
		})
	}
}

func TestDescribeLoss(t *testing.T) {
	v := &catalogv1.Volume{Epoch: 5}
	r := &argonv1.Replica{State: resourcetest.InSync, Incarnation: 7}
	for says, c := range map[string]struct {
		r     *argonv1.Replica
		facts resource.ReplicaState
	}{
		"nothing":            {r, resource.ReplicaState{Incarnation: 7, Sealed: 5}},
		"not flushed":        {r, resource.ReplicaState{Incarnation: 8, Sealed: 5}},
		"everything written": {&argonv1.Replica{State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, Reason: "its disk failed"}, resource.ReplicaState{Incarnation: 7, Sealed: 5}},
	} {
		if got := describeLoss(v, c.r, c.facts); !strings.Contains(got, says) {
			t.Errorf("got %q, want %q", got, says)
		}
	}
	if got := describeLoss(v, proto.CloneOf(r), resource.ReplicaState{Incarnation: 7, Sealed: 9}); strings.Contains(got, "nothing") {
		t.Errorf("with a stale catalog: got %q, want a data loss", got)
	}
}
