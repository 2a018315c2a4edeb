package catalog

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A server receives a secret only while it runs an instance that uses the secret.
func TestSecretScope(t *testing.T) {
	st := NewState()
	st.Secrets.Put("S", &catalogv1.Secret{Meta: &argonv1.Meta{Id: "S", Name: "db"}})
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "app-1"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: "G"}, Assignment: &catalogv1.Assignment{ServerId: "A"},
		Spec: &argonv1.MachineSpec{Container: &argonv1.Container{Secrets: []*argonv1.SecretRef{{Name: "db"}, {Name: "db", Variable: "X"}}}},
	}
	st.Machines.Put("M", m)
	for server, want := range map[string]extent{"A": extentFull, "B": extentNone} {
		if got := computeScope(st, server, nil).extent(Ref{KindSecret, "S"}, st.Secrets.Get("S")); got != want {
			t.Errorf("server %s: extent = %v, want %v", server, got, want)
		}
	}
	n := 0
	for range st.MachinesWith("db") {
		n++
	}
	if n != 1 {
		t.Errorf("%d instances use the secret, want 1", n)
	}
}
