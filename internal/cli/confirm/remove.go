package confirm

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// Remove deletes a resource by calling the "remove" function. The server may refuse because other
// data would be lost. Remove then lists that data and asks the user to confirm by typing the
// resource's name. After confirmation it calls the function again, and permits the loss of only the
// listed data.
func Remove(ctx context.Context, sess *session.Session, c Flag, kind, name string, remove func(accepted []string) error) error {
	var accepted []string
	for {
		err := remove(accepted)
		detail := client.DetailOf(err)
		if detail.GetReason() == argonv1.ErrorReason_ERROR_REASON_PROTECTED {
			keep := ""
			if kind == "machine" && detail.GetKind() == "volume" {
				keep = ", or pass --keep-volumes"
			}
			return fmt.Errorf("%s: disable it with `%s`%s",
				command.DescribeError(err), unprotectCommand(detail.GetKind(), detail.GetName()), keep)
		}
		if accepted = detail.GetLosses(); len(accepted) == 0 {
			return err
		}
		lines := []string{fmt.Sprintf("removing %s %s also destroys, permanently:", kind, name)}
		for _, loss := range accepted {
			lines = append(lines, "  "+loss)
		}
		if err := Ask(ctx, sess, c, lines, name); err != nil {
			return fmt.Errorf("remove %s %s: %w", kind, name, err)
		}
	}
}

// ExplainProtection adds advice to an error that was caused by deletion protection. The advice
// names the command that disables the protection. Other errors are returned unchanged.
func ExplainProtection(err error) error {
	detail := client.DetailOf(err)
	if detail.GetReason() != argonv1.ErrorReason_ERROR_REASON_PROTECTED {
		return err
	}
	return fmt.Errorf("%s: disable it with `%s`", command.DescribeError(err), unprotectCommand(detail.GetKind(), detail.GetName()))
}

// unprotectCommand returns the command that disables a record's deletion protection.
func unprotectCommand(kind, name string) string {
	verb := "set"
	if kind == "app" {
		verb = "update"
	}
	return fmt.Sprintf("argon %s %s %s --%s=false", command.NounOf(kind), verb, name, cliflag.ProtectionFlag)
}
