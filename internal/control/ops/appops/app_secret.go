package appops

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
	"github.com/argon-cluster/argon/internal/host/signals"
)

// resolveAppSecrets validates the reload signal and points the app at the latest version of each
// secret that it uses.
func resolveAppSecrets(st *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), ops.Resource{Kind: "app", Name: g.GetMeta().GetName()}
	if _, err := signals.Number(c.GetReloadSignal()); err != nil {
		return ops.Invalidf("%s: %v (want a signal such as SIGHUP)", is, err)
	}
	return machineops.CheckSecrets(st, is, c, g.GetSpec().GetVolumes())
}
