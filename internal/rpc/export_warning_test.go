package rpc

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestExportWarnsOfDirectBoot(t *testing.T) {
	w := newTenants(t)
	id := w.root.ok("CreateMachine", newMachine, "m", "").get("id")
	_, err := w.store.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
		m.Spec.DirectBoot = &argonv1.DirectBoot{Kernel: "linux"}
		return nil
	})
	w.must(err)
	if first, err := w.root.try("ExportMachine", `{"name": "m", "format": "ova"}`); !first.has("omits") {
		t.Errorf("got %s, %v, want a warning", first, err)
	}
}
