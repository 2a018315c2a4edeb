package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

const protectionFlag = "deletion-protection"

// addProtection adds --deletion-protection to a command that creates a record.
func addProtection(cmd *cobra.Command, protect *bool) {
	cmd.Flags().BoolVar(protect, protectionFlag, false, "refuse removal until the protection is switched off")
}

// addProtectionChange adds --deletion-protection to a command that changes a record.
func addProtectionChange(cmd *cobra.Command) {
	cmd.Flags().Bool(protectionFlag, false, "refuse removal; --deletion-protection=false allows it again")
}

// protectionChange returns the value of --deletion-protection, or nil if it was not given.
func protectionChange(cmd *cobra.Command) *bool {
	protect, err := cmd.Flags().GetBool(protectionFlag)
	if err != nil || !cmd.Flags().Changed(protectionFlag) {
		return nil
	}
	return &protect
}

// protectionCell shows a record's deletion protection.
func protectionCell(meta *argonv1.Meta) cell {
	if meta.GetDeletionProtection() {
		return plain("yes")
	}
	return plain("no")
}

// removeConfirmed calls remove. If the server refuses because other data would be lost, it lists
// that data, has the operator confirm by typing the name, and calls remove again with exactly the
// losses that were shown.
func (a *session) removeConfirmed(ctx context.Context, c confirmFlag, kind, name string, remove func(accepted []string) error) error {
	var accepted []string
	for {
		err := remove(accepted)
		detail := client.DetailOf(err)
		if detail.GetReason() == argonv1.ErrorReason_ERROR_REASON_PROTECTED {
			keep := ""
			if kind == "machine" && detail.GetKind() == "volume" {
				keep = ", or pass --keep-volumes"
			}
			return fmt.Errorf("%s: switch it off with `%s`%s", describe(err), unprotectCommand(detail.GetKind(), detail.GetName()), keep)
		}
		if accepted = detail.GetLosses(); len(accepted) == 0 {
			return err
		}
		lines := []string{fmt.Sprintf("removing %s %s also destroys, permanently:", kind, name)}
		for _, loss := range accepted {
			lines = append(lines, "  "+loss)
		}
		if err := a.confirm(ctx, c, lines, name); err != nil {
			return fmt.Errorf("remove %s %s: %w", kind, name, err)
		}
	}
}

// unprotectCommand is the command that switches a record's deletion protection off.
func unprotectCommand(kind, name string) string {
	verb := "set"
	if kind == "app" {
		verb = "update"
	}
	return fmt.Sprintf("argon %s %s %s --%s=false", kind, verb, name, protectionFlag)
}
