package appops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
)

// appLosses lists what is lost with a program. Its volumes stay.
func appLosses(ctx context.Context, p *ops.Parts, st *catalog.State, g *argonv1.App) (losses []string) {
	for m := range st.CopiesOf(g.GetMeta().GetId()) {
		losses = append(losses, volumeops.MachineLosses(st, m)...)
	}
	ctx, cancel := context.WithTimeout(ctx, ops.CatalogTimeout)
	defer cancel()
	// A store that does not answer may have keys, and must not make the program irremovable.
	if has, err := p.HasKeys(ctx, g.GetMeta().GetId()); has || err != nil {
		losses = append(losses, "the keys and queues of program "+g.GetMeta().GetName())
	}
	return losses
}
