package apiview

import (
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// faultWarnings names the quarantined records, and the leader's loops that have failed.
func faultWarnings(st *catalog.State) (w []Warning) {
	for _, f := range st.Cluster.GetFaults() {
		w = append(w, Warning{Key: "internal-error/" + f.GetId(), Hint: record.Hint(quarantine.Describe(st, f))})
	}
	return w
}
