package machines

import (
	"cmp"
	"context"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

// CheckpointForBackup takes a checkpoint that is removed when the backup job ends.
func (s Service) CheckpointForBackup(ctx context.Context, machine, jobID string) (*argonv1.Checkpoint, error) {
	c, err := s.requestCheckpoint(ctx, machine, "backup-"+strings.ToLower(catalog.NewID()), jobID,
		argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL)
	if err == nil {
		_, err = s.awaitCheckpoint(ctx, c, func(*catalog.State) bool { return true })
	}
	return c, err
}

// PlanRestore validates a machine from a backup, completes its NICs, and adds it to a transaction. old
// is the stopped machine that m replaces, or nil. The state must already have m's volumes.
func PlanRestore(st *catalog.State, txn *catalog.Txn, old, m *argonv1.Machine) error {
	name, s := m.GetMeta().GetName(), m.GetSpec()
	if err := checkSpec(name, s); err != nil {
		return err
	}
	if err := planNICs(st, txn, m); err != nil {
		return err
	}
	err := cmp.Or(CheckShares(st, resource.Object{Kind: "machine", Name: name}, s, nil), checkPlatform(m, false),
		checkBoot(st, m), networks.CheckFloatingIPsRoutable(st, m), claimBootImages(st, txn, m))
	if err == nil && s.GetContainer() != nil {
		err = setMachineApp(st, txn, m, m)
	}
	if err != nil {
		return err
	}
	if c := s.GetCloudInit(); c != nil {
		if c.ContentId = ""; len(c.GetUserData())+len(c.GetNetworkConfig()) > 0 {
			c.ContentId = old.GetSpec().GetCloudInit().GetContentId() // the content that is being replaced
		}
	}
	GuardShares(st, s, txn)
	if txn.Serialize(st.Revision); old == nil {
		txn.Create(m)
	} else {
		txn.PutMachine(m, old)
	}
	return nil
}
