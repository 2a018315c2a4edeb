package machine

import (
	"encoding/json"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestInventoryDefusesNamesAndKeys(t *testing.T) {
	labels := map[string]string{"{{ evil }}": "a", "__ansible_vault": "b", "tier": "web"}
	text, err := json.Marshal(inventory([]*argonv1.Machine{{Meta: &argonv1.Meta{Name: "localhost", Labels: labels}}}, "s1")["_meta"])
	const want = `{"hostvars":{"localhost.default":{"argon_labels":{"tier":{"__ansible_unsafe":"web"}},`
	if err != nil || !strings.HasPrefix(string(text), want) {
		t.Errorf("got %s, %v; want the prefix %s", text, err, want)
	}
}
