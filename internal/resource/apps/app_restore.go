package apps

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// PlanRestore validates an app or a share from a backup, and adds it to a transaction. old is the
// stopped app that app replaces, or nil. The state must already have app's volumes.
func PlanRestore(ctx context.Context, w standard.Write, old, app *catalogv1.App, now time.Time) error {
	st := w.State
	if old == nil {
		app.Revision = uint32(1 + len(app.GetHistory()))
		if err := planApp(st, app); err != nil {
			return err
		}
	} else {
		restored := app
		app = proto.CloneOf(old)
		app.Meta, app.Desired, app.MountDropped = restored.GetMeta(), restored.GetDesired(), restored.GetMountDropped()
		app.Restricted = old.GetRestricted() || restored.GetRestricted()
		app.RequiredGrants = tenancy.RequiredGrants(st, old, restored, true)
		if err := applySpec(st, app, restored.GetSpec(), timestamppb.New(now)); err != nil {
			return err
		}
	}
	return w.Put(ctx, Kind(), old, app)
}
