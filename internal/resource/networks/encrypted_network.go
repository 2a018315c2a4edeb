package networks

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// unencryptedWarning is shown for every overlay network without encryption.
const unencryptedWarning = "not encrypted: a host on the servers' network can read this network's traffic and inject packets"

// planEncryption decides whether servers encrypt a network's traffic. Encryption is the default if
// every server can encrypt in the kernel, where it is cheap.
func planEncryption(st *catalog.State, name string, overlay *argonv1.Overlay) error {
	kernels := true
	for _, s := range resource.SortedRecords(&st.Servers) {
		if s.GetWitness() {
			continue // a witness runs no machines
		}
		if overlay.GetEncrypted() && s.GetEncryption() == nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: server %s has not reported support for encryption: upgrade the server and check its log, or use an unencrypted network", resource.Object{Kind: "network", Name: name}, s.GetMeta().GetName())
		}
		kernels = kernels && s.GetEncryption().GetInKernel()
	}
	if overlay.Encrypted == nil {
		overlay.Encrypted = proto.Bool(kernels)
	}
	return nil
}
