package cluster

import (
	"os"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// TestRecoverWithSecrets checks that a recovered cluster keeps the key that encrypts its secrets,
// if the recovering server has that key. Otherwise the key ID is cleared, so that a new key is
// generated.
func TestRecoverWithSecrets(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	keys := secret.Keys{Dir: secret.Dir(a.options.Dir)}
	id, err := keys.Generate()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Store().ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.SecretKeyId = id }); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{id, ""} {
		if want == "" {
			if err := os.RemoveAll(keys.Dir); err != nil {
				t.Fatal(err)
			}
		}
		a.down()
		a.recover("")
		if c, err := a.member.Store().Cluster(t.Context()); err != nil || c.GetSecretKeyId() != want {
			t.Errorf("secret key ID = %q, %v; want %q", c.GetSecretKeyId(), err, want)
		}
	}
}
