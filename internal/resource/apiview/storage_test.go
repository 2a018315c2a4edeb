package apiview

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func onlyOn(key, value string) *argonv1.Storage {
	return &argonv1.Storage{ServerLabels: map[string]string{key: value}}
}

// TestMisplacedVolumeWarning checks the warning for a replica that violates its volume's placement
// constraints, for example because its server lost a label. The warning must explain why the
// replica cannot move.
func TestMisplacedVolumeWarning(t *testing.T) {
	st := resourcetest.NewState("a", "b", "c")
	st.Servers.Get("a").Meta.Labels = map[string]string{"room": "1"}
	db, clone := resourcetest.PutVolume(st, "db", "a/main", "b/main"), resourcetest.PutVolume(st, "copy", "a/main", "b/main")
	db.Storage, db.Snapshots = onlyOn("room", "1"), []*argonv1.Snapshot{{Id: 1}}
	says := func(want string) {
		t.Helper()
		_, hint := VolumeHealth(st.Relink(), db)
		advice := resourcetest.DescribeHint(hint)
		if w := resourcetest.DescribeHints(Hints(Warnings(st.Relink()))); len(w) != 1 || w[0] != "volume db is misplaced: "+advice || !strings.Contains(advice, want) {
			t.Errorf("advice = %q, warnings = %q; want %q", advice, w, want)
		}
	}
	says("will leave disk main of server b once a replacement is created")
	clone.Base, clone.Replicas[1].Based = &argonv1.Base{VolumeId: "db"}, true
	says("cannot leave disk main of server b because volume copy is based on it there")
}
