package apps

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// resolveAppSecrets validates the reload signal and points the app at the latest version of each
// secret that it uses.
func resolveAppSecrets(st *catalog.State, app *catalogv1.App) error {
	c, is := app.GetSpec().GetTemplate().GetContainer(), resourceOf(app)
	if _, err := signals.Number(c.GetReloadSignal()); err != nil {
		return resource.Invalidf("%s: %v (want a signal such as SIGHUP)", is, err)
	}
	return machines.CheckSecrets(st, is, c, app.GetSpec().GetVolumes())
}
