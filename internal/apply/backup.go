package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/backups"
)

// readBackupTargets adds the targets without their credentials and recovery keys.
func (p *State) readBackupTargets(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for t := range st.BackupTargets.Values() {
		p.add(catalog.KindBackupTarget, t.GetMeta(), &argonv1.CreateBackupTargetRequest{
			Name: t.GetMeta().GetName(), Spec: proto.CloneOf(t.GetSpec()),
		})
	}
	return nil
}

// readBackupAccess decrypts the credentials and the keys of the existing targets that the documents
// define, and replaces the documents' secret names with values, so that a plan can compare them.
func (p *State) readBackupAccess(ctx context.Context, c Service, desired []*Document) error {
	st := c.Env.CachedState(ctx)
	for _, d := range desired {
		have, ok := p.resources[d.Object].(*argonv1.CreateBackupTargetRequest)
		if !ok || d.directives.External {
			continue
		}
		want := d.Request.(*argonv1.CreateBackupTargetRequest)
		access, err := backups.AccessOf(ctx, c.Env, st, st.BackupTargets.Get(p.meta[d.Object].GetId()))
		err = cmp.Or(err, c.inlineSecret(ctx, st, desired, &want.Credentials, &want.CredentialsSecret),
			c.inlineSecret(ctx, st, desired, &want.RecoveryKey, &want.RecoveryKeySecret))
		if err != nil {
			return fmt.Errorf("read %s: %w", d, err)
		}
		if have.Credentials, have.RecoveryKey = access.Credentials, access.RecoveryKey; want.GetCredentials() != "" {
			d.present["credentials"] = want.GetCredentials()
		}
	}
	return nil
}

// inlineSecret replaces the name of a secret in the default project with the value that the secret has
// once the documents are applied. A missing secret is not an error, because a target keeps its own copy.
func (c Service) inlineSecret(ctx context.Context, st *catalog.State, desired []*Document, value, name *string) (err error) {
	if *name == "" || *value != "" {
		return nil
	}
	for _, d := range desired {
		if s, ok := d.Request.(*argonv1.SetSecretRequest); ok && st.Project() == "" && d.Name == *name && d.present["value"] != nil {
			*value, *name = string(s.GetValue()), ""
			return nil
		}
	}
	if catalog.NamedIn(&st.Secrets, "", *name) != nil {
		*value, err = c.BackupTargets.ValueOrSecret(ctx, st, "", *name)
		*name = ""
	}
	return err
}

// checkBackupTarget rejects a missing, invalid or changed recovery key.
func (p *State) checkBackupTarget(d *Document) error {
	want, ok := d.Request.(*argonv1.CreateBackupTargetRequest)
	have, exists := p.resources[d.Object].(*argonv1.CreateBackupTargetRequest)
	switch {
	case !ok:
		return nil
	case want.GetCredentials() != "" && want.GetCredentialsSecret() != "", want.GetRecoveryKey() != "" && want.GetRecoveryKeySecret() != "":
		return errors.New("specify either a value or the name of a secret, not both")
	case !exists && want.GetRecoveryKey() == "" && want.GetRecoveryKeySecret() == "":
		return errors.New("recoveryKey or recoveryKeySecret is required")
	case want.GetRecoveryKey() == "":
		return nil
	}
	key, err := repo.ParseKey(want.GetRecoveryKey())
	if err == nil && exists && key.Encode() != have.GetRecoveryKey() {
		return errors.New("the recovery key of a repository cannot be changed: add another target")
	}
	return err
}

func writeBackupTarget(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	as := s.desired.(*argonv1.CreateBackupTargetRequest)
	if len(s.changes) == 0 {
		res, err := mutate(ctx, c, c.BackupTargets.CreateBackupTarget, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	_, err := mutate(ctx, c, c.BackupTargets.SetBackupTarget, &argonv1.SetBackupTargetRequest{
		Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision,
		// Only the document's credentials may be sent to a new location, not the stored ones.
		Credentials: s.Request.(*argonv1.CreateBackupTargetRequest).GetCredentials(),
	})
	return err
}
