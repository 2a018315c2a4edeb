package volumeops

import (
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/opstest"
	"github.com/argon-cluster/argon/internal/volume/driver/drivertest"
)

func TestCreateInStoreWithoutReplicas(t *testing.T) {
	st := opstest.NewState("a") // no server has disk space
	p := &ops.Parts{Now: time.Now}
	v, err := planCreate(p, st, &catalog.Txn{}, drivertest.External{}, CreateOptions{Name: "v", Size: ops.MiB})
	if err != nil || len(v.GetReplicas()) != 0 || v.GetDesiredReplicas() != 0 {
		t.Errorf("got %v, %v, want a volume without replicas", v, err)
	}
	_, err = planCreate(p, st, &catalog.Txn{}, drivertest.External{}, CreateOptions{Name: "v", Size: ops.MiB, server: "a"})
	opstest.WantError(t, err, connect.CodeInvalidArgument, "only for a local volume")
}
