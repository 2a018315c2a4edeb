package controller

import (
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// rulesAwaiting returns updated copies of the firewall rules that name a new instance as pending. They
// must be committed with the instance, so that the instance never runs without them.
func rulesAwaiting(st *catalog.State, m *argonv1.Machine) (updated []proto.Message) {
	pending := record.PendingInstance(m.GetInstanceOf().GetAppId(), m.GetMeta().GetName())
	isPending := func(p *argonv1.FirewallPeer) bool { return p.GetMachineId() == pending }
	for _, id := range record.NetworksOf(m.GetSpec()) {
		for r := range st.RulesFor(id) {
			if !slices.ContainsFunc(record.Peers(r.GetSpec()), isPending) {
				continue
			}
			r = proto.CloneOf(r)
			for _, p := range record.Peers(r.GetSpec()) {
				if isPending(p) {
					p.Kind = record.MachinePeer(m.GetMeta().GetId()).GetKind()
				}
			}
			updated = append(updated, r)
		}
	}
	return updated
}
