package machines

import (
	"context"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// CheckpointForBackup takes a checkpoint that is removed when the backup job ends.
func (s Service) CheckpointForBackup(ctx context.Context, machine, jobID string) (*catalogv1.Checkpoint, error) {
	c, err := s.requestCheckpoint(ctx, machine, "backup-"+strings.ToLower(catalog.NewID()), jobID,
		argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL)
	if err == nil {
		_, err = s.awaitCheckpoint(ctx, c, func(*catalog.State) bool { return true })
	}
	return c, err
}

// PlanRestore validates a machine from a backup, completes its NICs, and adds it to a transaction. old
// is the stopped machine that m replaces, or nil. The state must already have m's volumes.
func PlanRestore(ctx context.Context, w standard.Write, old, m *catalogv1.Machine) error {
	s := m.GetSpec()
	if m.GetKind() != kindOf(s) {
		return kindChangeError(subject(m))
	}
	if err := planNICs(w.State, m); err != nil {
		return err
	}
	if err := networks.CheckFloatingIPsRoutable(w.State, m); err != nil {
		return err
	}
	if c := s.GetCloudInit(); c != nil {
		c.ContentId = "" // The backup has the data itself.
	}
	w.Txn.Serialize(w.State.Revision)
	return w.Put(ctx, Kind(), old, m)
}
