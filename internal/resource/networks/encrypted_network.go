package networks

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// unencryptedWarning is shown for every overlay network without encryption.
const unencryptedWarning = "not encrypted: a host on the servers' network can read this network's traffic and inject packets"

// encryptsInKernel reports whether every server that runs workloads can encrypt in the kernel, where it is cheap.
func encryptsInKernel(st *catalog.State) bool {
	for s := range st.Servers.Values() {
		if !s.GetWitness() && !s.GetEncryption().GetInKernel() {
			return false
		}
	}
	return true
}

func checkEncryption(st *catalog.State, n *catalogv1.Network) error {
	for _, s := range resource.SortedRecords(&st.Servers) {
		if n.GetSpec().GetOverlay().GetEncrypted() && !s.GetWitness() && s.GetEncryption() == nil {
			const advice = "upgrade the server and check its log, or use an unencrypted network"
			return resource.Errorf(resource.ReasonUnsuitable, "%s: server %s has not reported support for encryption: %s",
				networkObject(n), s.GetMeta().GetName(), advice)
		}
	}
	return nil
}
