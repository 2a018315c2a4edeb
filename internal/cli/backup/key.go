package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

func keygenCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "keygen FILE", Short: "Write a new recovery key to a file",
		Long: `Generates a recovery key for a target that "argon apply" creates. The file must
not exist. The command needs no cluster.`,
		Example: "  argon backup target keygen offsite.key",
		Args:    command.Takes("FILE"),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := saveKey(args[0], repo.NewKey().Encode()); err != nil {
				return fmt.Errorf("save the recovery key: %w", err)
			}
			fmt.Fprintf(sess.Out, keySaved, args[0])
			return nil
		},
	}
}

const keySaved = "recovery key saved to %s: keep a copy outside the cluster\n"

// keyFlags holds the flags that determine the recovery key of a new target.
type keyFlags struct {
	sess         *session.Session
	cmd          *cobra.Command
	file, saveTo string
	init         bool
}

func addKeyFlags(sess *session.Session, cmd *cobra.Command) *keyFlags {
	k, f := &keyFlags{sess: sess, cmd: cmd}, cmd.Flags()
	f.StringVar(&k.saveTo, "save-key", "", "generate a recovery key and write it to `FILE`, which must not exist")
	f.StringVar(&k.file, "key-file", "", "open an existing repository with the recovery key in `FILE`")
	f.BoolVar(&k.init, "init", false, "with --key-file, create the repository if the location has none")
	cmd.MarkFlagsMutuallyExclusive("save-key", "key-file")
	completion.Files(cmd, "save-key", "key-file")
	return k
}

// existing reports whether the repository must already exist.
func (k *keyFlags) existing() bool { return k.file != "" && !k.init }

// obtain returns a recovery key of which the user has a copy. It runs before the target is created, so
// that no failure can leave a repository whose key only the cluster knows.
func (k *keyFlags) obtain(ctx context.Context, c *client.Client, name string) (string, error) {
	switch {
	case k.file != "":
		return readText("--key-file", k.file)
	case k.init:
		return "", command.Usagef(k.cmd, "--init requires --key-file")
	case k.saveTo == "" && (!output.IsTerminal(k.sess.In) || !output.IsTerminal(k.sess.Err)):
		return "", command.Usagef(k.cmd,
			"a recovery key is shown only on a terminal; pass --save-key FILE for a new repository, or --key-file FILE for an existing one")
	}
	_, err := client.Get[target](ctx, c, name)
	if unused, err := watch.IsNotFound(err); !unused {
		return "", cmp.Or(err, fmt.Errorf("backup target %s already exists", name))
	}
	res, err := c.Backups.GenerateBackupKey(ctx, &argonv1.GenerateBackupKeyRequest{})
	if err != nil {
		return "", err
	}
	key := res.GetRecoveryKey()
	if k.saveTo == "" {
		return key, showKey(ctx, k.sess, key)
	}
	if err := saveKey(k.saveTo, key); err != nil {
		return "", fmt.Errorf("save the recovery key: %w", err)
	}
	return key, nil
}

// afterCreate prints advice about a generated key. It discards the key if err proves that no repository uses it.
func (k *keyFlags) afterCreate(err error) {
	switch {
	case err == nil && k.saveTo != "":
		fmt.Fprintf(k.sess.Err, keySaved, k.saveTo)
	case err == nil, k.file != "":
	case !rejected(err):
		k.sess.Warn([]string{
			"keep the recovery key, because the repository may have been created: retry with --init --key-file " +
				cmp.Or(k.saveTo, "FILE"),
		})
	case k.saveTo == "":
		fmt.Fprintln(k.sess.Err, "the recovery key was not used: discard your copy")
	default:
		if err := os.Remove(k.saveTo); err != nil {
			k.sess.Warn([]string{"unused recovery key: " + err.Error()})
		}
	}
}

// rejected reports whether the server refused a target before it created a repository. A name
// conflict does not qualify: the name was free a moment ago, so the server may have noticed it late.
func rejected(err error) bool {
	return slices.Contains([]argonv1.ErrorReason{
		argonv1.ErrorReason_ERROR_REASON_INVALID, argonv1.ErrorReason_ERROR_REASON_UNSUITABLE,
		argonv1.ErrorReason_ERROR_REASON_NOT_FOUND, argonv1.ErrorReason_ERROR_REASON_NOT_ALLOWED,
	}, client.DetailOf(err).GetReason())
}

// saveKey writes a key durably to a new file that only its owner can read.
func saveKey(path, key string) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, key)
	if err := cmp.Or(err, file.Sync(), file.Close(), dir.Sync()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// showKey prints a key, and makes the user type its last group.
func showKey(ctx context.Context, sess *session.Session, key string) error {
	const attempts = 3
	fmt.Fprintf(sess.Err, `Recovery key:

  %s

Save this key outside the cluster. It is not shown again. If the cluster is
lost, the backups cannot be restored without it.

`, key)
	lastGroup := key[strings.LastIndex(key, "-")+1:]
	for range attempts {
		fmt.Fprintf(sess.Err, "type the last %d characters of your copy: ", len(lastGroup))
		if typed, err := confirm.ReadLine(ctx, sess.In); err != nil || strings.EqualFold(typed, lastGroup) {
			return err
		}
		fmt.Fprintln(sess.Err, "the characters do not match")
	}
	return errors.New("recovery key not confirmed: the target was not added")
}
