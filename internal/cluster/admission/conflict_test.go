package admission

import (
	"errors"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestAddressesConflictAcrossNetworks(t *testing.T) {
	server := func(name, address, data string) *argonv1.Server {
		return &argonv1.Server{Meta: &argonv1.Meta{Name: name}, Address: address, DataAddress: data}
	}
	others := []*argonv1.Server{server("old", "10.0.0.1", "10.1.0.1")}
	for s, conflicts := range map[*argonv1.Server]bool{
		server("new", "10.0.0.2", "10.1.0.2"): false,
		server("new", "10.0.0.1", ""):         true,
		server("new", "10.1.0.1", ""):         true,
		server("new", "10.0.0.2", "10.0.0.1"): true,
		server("new", "10.0.0.2", "10.1.0.1"): true,
	} {
		if err := CheckConflicts(s, others); errors.Is(err, catalog.ErrExists) != conflicts {
			t.Errorf("%v: got %v", s, err)
		}
	}
}
