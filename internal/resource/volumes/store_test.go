package volumes

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/driver/drivertest"
)

func TestCreateInStoreWithoutReplicas(t *testing.T) {
	st := resourcetest.NewState("a") // no server has disk space
	env := &resource.Env{Now: time.Now}
	v, err := planCreate(env, st, &catalog.Txn{}, drivertest.External{}, CreateOptions{Name: "v", Size: resource.MiB})
	if err != nil || len(v.GetReplicas()) != 0 || v.GetDesiredReplicas() != 0 {
		t.Errorf("got %v, %v, want a volume without replicas", v, err)
	}
	_, err = planCreate(env, st, &catalog.Txn{}, drivertest.External{}, CreateOptions{Name: "v", Size: resource.MiB, server: "a"})
	resourcetest.WantError(t, err, connect.CodeInvalidArgument, "only for a local volume")
}

// stateWithStore returns a catalog with the Ceph store "big", the mirrored volume "m" and the RBD
// volume "r". Server c has no Ceph client.
func stateWithStore() *catalog.State {
	st := resourcetest.NewState("a", "b", "c")
	for _, id := range []string{"a", "b", "c"} {
		record.SetCapability(resourcetest.SetDisks(st, id, 50), record.CapRBDClient, id != "c")
	}
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{DefaultStore: "big"}}
	for name, status := range map[string]*catalogv1.StoreStatus{
		"big": {}, "full": {Full: true}, "away": {Health: argonv1.StoreHealth_STORE_HEALTH_UNAVAILABLE, Detail: "no monitor responds"},
	} {
		st.Stores.Put(name, &catalogv1.Store{Meta: &argonv1.Meta{Id: name, Name: name}, Status: status})
	}
	resourcetest.PutVolume(st, "m", "a/main", "b/main")
	r := resourcetest.PutVolume(st, "r")
	r.Store, r.StoreName = driver.Engine("big")
	r.RbdImages = []*argonv1.RbdImage{{Store: "big", State: argonv1.RbdImageState_RBD_IMAGE_STATE_READY}}
	return st.Relink()
}

func inStore(name string) *argonv1.Storage { return &argonv1.Storage{Store: name} }

func TestSelectStore(t *testing.T) {
	for name, tt := range map[string]struct {
		options CreateOptions
		want    string // the store, or a part of the error
	}{
		"default":                {CreateOptions{}, "selected big"},
		"named":                  {CreateOptions{Storage: inStore("mirror")}, "selected mirror"},
		"engine":                 {CreateOptions{Store: driver.DefaultLocal}, "selected local"},
		"replicas":               {CreateOptions{Replicas: 3}, "selected mirror"},
		"class":                  {CreateOptions{Storage: &argonv1.Storage{Class: "ssd"}}, "selected mirror"},
		"clone":                  {CreateOptions{Parent: "m"}, "selected mirror"},
		"clone in another store": {CreateOptions{Parent: "m", Storage: inStore("big")}, "a clone starts in the store of its snapshot"},
		"replicas in Ceph":       {CreateOptions{Replicas: 3, Storage: inStore("big")}, "apply only to the mirror"},
		"contradiction":          {CreateOptions{Store: driver.DefaultLocal, Storage: inStore("big")}, "not a local store"},
		"missing":                {CreateOptions{Storage: inStore("none")}, "does not exist"},
		"full":                   {CreateOptions{Storage: inStore("full")}, "is full"},
		"unreachable":            {CreateOptions{Storage: inStore("away")}, "no monitor responds"},
	} {
		err := selectStore(stateWithStore(), nil, &tt.options)
		got := "selected " + cmp.Or(tt.options.storeName, record.FormatEnum(tt.options.Store))
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestPlanMove(t *testing.T) {
	moving := &catalogv1.Volume{Move: &argonv1.VolumeMove{Store: "big"}}
	for name, tt := range map[string]struct {
		volume, target string
		with           *catalogv1.Volume
		want           string
	}{
		"to Ceph":           {"m", "big", nil, `moving to "big"`},
		"to the mirror":     {"r", "mirror", nil, `moving to "mirror" with 2 replicas`},
		"repeated":          {"m", "big", moving, `moving to "big"`},
		"canceled":          {"m", "mirror", moving, `moving to "" with 2 replicas`},
		"redirected":        {"m", "full", moving, "is moving to store big"},
		"to a full store":   {"m", "full", nil, "is full"},
		"to the local disk": {"r", "local", nil, "does not support moves"},
		"snapshots":         {"m", "big", &catalogv1.Volume{Snapshots: []*argonv1.Snapshot{{}}}, "snapshots cannot move"},
		"constraints":       {"m", "big", &catalogv1.Volume{Storage: &argonv1.Storage{Class: "ssd"}}, "only within the mirror"},
		"growing":           {"m", "big", &catalogv1.Volume{DesiredSizeBytes: 1 << 40}, "being resized"},
		"no client":         {"m", "big", &catalogv1.Volume{Attachment: &argonv1.Attachment{ServerId: "c"}}, "qemu-block-extra"},
	} {
		st := stateWithStore()
		v := st.Volumes.Get(tt.volume)
		proto.Merge(v, tt.with)
		err := planMove(st, nil, v, &argonv1.VolumeSpec{Storage: inStore(tt.target)}, time.Now())
		got := fmt.Sprintf("moving to %q with %d replicas", v.GetMove().GetStore(), v.GetDesiredReplicas())
		if err != nil {
			got = err.Error()
		} else if refused := CheckSnapshotPossible(st, v, "s"); (refused != nil) != (v.GetMove() != nil) {
			t.Errorf("%s: snapshot: %v", name, refused)
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
