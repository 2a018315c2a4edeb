package appops

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/tenancy"
)

// PlanRestore validates an app or a share from a backup, and adds it to a transaction. old is the
// stopped app that g replaces, or nil. The state must already have g's volumes.
func PlanRestore(st *catalog.State, txn *catalog.Txn, old, g *argonv1.App, now time.Time) error {
	if old == nil {
		g.Revision = uint32(1 + len(g.GetHistory()))
		if err := planApp(st, g); err != nil {
			return err
		}
		txn.Create(g)
	} else {
		restored := g
		g = proto.CloneOf(old)
		g.Meta, g.Desired = restored.GetMeta(), restored.GetDesired()
		g.Restricted = old.GetRestricted() || restored.GetRestricted()
		g.RequiredGrants = tenancy.RequiredGrants(st, old, restored, true)
		if err := applySpec(st, g, restored.GetSpec(), timestamppb.New(now)); err != nil {
			return err
		}
		txn.Put(g)
	}
	guardReferences(st, g, txn)
	return nil
}
