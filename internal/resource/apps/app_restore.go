package apps

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
)

// PlanRestore validates an app or a share from a backup, and adds it to a transaction. old is the
// stopped app that app replaces, or nil. The state must already have app's volumes.
func PlanRestore(st *catalog.State, txn *catalog.Txn, old, app *argonv1.App, now time.Time) error {
	if old == nil {
		app.Revision = uint32(1 + len(app.GetHistory()))
		if err := planApp(st, app); err != nil {
			return err
		}
		txn.Create(app)
	} else {
		restored := app
		app = proto.CloneOf(old)
		app.Meta, app.Desired = restored.GetMeta(), restored.GetDesired()
		app.Restricted = old.GetRestricted() || restored.GetRestricted()
		app.RequiredGrants = tenancy.RequiredGrants(st, old, restored, true)
		if err := applySpec(st, app, restored.GetSpec(), timestamppb.New(now)); err != nil {
			return err
		}
		txn.Put(app)
	}
	guardReferences(st, app, txn)
	return nil
}
