package apps

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

const maxHookBytes = 16 << 10

func checkBackupHooks(st *catalog.State, app *catalogv1.App) error {
	is, hooks := resourceOf(app), app.GetSpec().GetBackupHooks()
	switch {
	case proto.Size(hooks) == 0:
	case tenancy.IsBuiltIn(app.GetSpec().GetTemplate()):
		return resource.Invalidf("%s is part of Argon and cannot have backup hooks", is)
	case len(hooks.GetBefore())+len(hooks.GetAfter()) == 0:
		return resource.Invalidf("%s: a backup hook timeout requires a backup hook", is)
	case proto.Size(hooks) > maxHookBytes:
		return resource.Invalidf("%s: the backup hooks take %d bytes (limit %d)", is, proto.Size(hooks), maxHookBytes)
	case invalidCommand(hooks.GetBefore()) || invalidCommand(hooks.GetAfter()):
		return resource.Invalidf("%s: invalid backup hook: the command is empty or contains a NUL byte", is)
	case !proto.Equal(hooks, st.Apps.Get(app.GetMeta().GetId()).GetSpec().GetBackupHooks()) && losingDevices(st, app):
		return resource.Errorf(resource.ReasonBusy,
			"%s still has instances with devices of their servers: change the backup hooks after the update", is)
	}
	return nil
}

func invalidCommand(words []string) bool {
	return slices.Index(words, "") == 0 || strings.ContainsRune(strings.Join(words, ""), 0)
}

// losingDevices reports whether only outdated instances of an app have host devices. Such an app is no
// longer reserved for cluster admins, but a new hook would still run with access to the devices.
func losingDevices(st *catalog.State, app *catalogv1.App) bool {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if tenancy.Reserved(st, m) != "" {
			return tenancy.Reserved(st, app) == ""
		}
	}
	return false
}
