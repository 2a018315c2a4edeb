package apiview

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops/opstest"
)

func onlyOn(key, value string) *argonv1.Storage {
	return &argonv1.Storage{ServerLabels: map[string]string{key: value}}
}

// A server may lose a label at any time. That data lies where it may not is then a warning, which says what keeps it.
func TestDataOutsideItsRoom(t *testing.T) {
	st := opstest.NewState("a", "b", "c")
	st.Servers.Get("a").Meta.Labels = map[string]string{"room": "1"}
	db, clone := opstest.PutVolume(st, "db", "a/main", "b/main"), opstest.PutVolume(st, "copy", "a/main", "b/main")
	db.Storage, db.Snapshots = onlyOn("room", "1"), []*argonv1.Snapshot{{Id: 1}}
	says := func(want string) {
		t.Helper()
		_, advice := VolumeHealth(st.Relink(), db)
		if w := Warnings(st.Relink()); len(w) != 1 || w[0] != "volume db lies where it may not: "+advice || !strings.Contains(advice, want) {
			t.Errorf("the advice is %q, the warnings are %q; want %q", advice, w, want)
		}
	}
	says("leaves disk main of server b as soon as another is made")
	clone.Base, clone.Replicas[1].Based = &argonv1.Base{VolumeId: "db"}, true
	says("can't leave disk main of server b, as volume copy is based on it there")
}
