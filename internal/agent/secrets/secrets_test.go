package secrets

import (
	"context"
	"errors"
	"io/fs"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// A server that becomes confined deletes its encryption key, but only after a voter has that key.
// It never fetches another key.
func TestConfinedServerDeletesItsSecretKey(t *testing.T) {
	keys := &secret.Keys{Dir: t.TempDir(), Fetch: func(context.Context, string) ([]byte, error) {
		t.Error("a confined server asked for a key")
		return nil, secret.ErrNoKey
	}}
	id, err := keys.Generate()
	if err != nil {
		t.Fatal(err)
	}
	m := &Manager{serverID: "worker", keys: keys}
	for _, tt := range []struct {
		voterHas string
		deleted  bool
	}{{"", false}, {id, true}, {id, true}} {
		st := catalog.NewState()
		st.Cluster = &argonv1.Cluster{SecretKeyId: id}
		st.Servers.Put("worker", &argonv1.Server{Roles: []argonv1.Role{record.RoleCompute, record.RoleStore}})
		st.Servers.Put("voter", &argonv1.Server{VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER, SecretKeyId: tt.voterHas, Roles: record.AllRoles()})
		if err := m.syncSecretKeys(t.Context(), keyGoalOf(st, m.serverID)); err != nil {
			t.Fatal(err)
		}
		if _, err := keys.Local(id); errors.Is(err, fs.ErrNotExist) != tt.deleted {
			t.Errorf("voter has key %q: read the local key: %v; want deleted = %v", tt.voterHas, err, tt.deleted)
		}
	}
}
