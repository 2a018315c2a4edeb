package secret

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// AwaitFunc waits until apps have been updated to the given revisions, which are keyed by app name.
type AwaitFunc func(context.Context, *session.Session, *client.Client, map[string]uint32, cliflag.Wait) error

// NewCommand returns the "argon secret" command.
func NewCommand(sess *session.Session, await AwaitFunc) *cobra.Command {
	secrets := crud.Commands[*argonv1.Secret]{Session: sess, Columns: secretColumns}
	cmd := command.Group("secret", "Manage secrets for apps and machines",
		`  argon secret set db-password --file password.txt
  argon app run db --image postgres:16 --singleton \
      --env-secret POSTGRES_PASSWORD=db-password
  argon secret ls`,
		setCommand(sess, await),
		secrets.List(&cobra.Command{Short: "List secrets and the workloads that use them", Example: "  argon secret ls"}),
		secrets.Show(&cobra.Command{Short: "Show a secret without its value", Example: "  argon secret show db-password"}),
		secrets.Remove(&cobra.Command{Short: "Remove secrets that no app uses", Example: "  argon secret rm db-password"}),
		rotateCommand(sess))
	cmd.Long = `Secrets are stored encrypted in the catalog. The encryption key is on every
server that may vote, in secret-keys in its data directory. It is not part of
catalog backups, so keep a copy with them. Only the apps that use a secret can
read its value.`
	return cmd
}

// maxSecretInput limits how many bytes of a secret are read from standard input. It is larger than
// the cluster's limit on the size of a secret. The server therefore rejects an oversized secret
// instead of storing a truncated one.
const maxSecretInput = 1 << 20

func setCommand(sess *session.Session, await AwaitFunc) *cobra.Command {
	var file string
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create a secret or change its value",
		Long: `Reads the secret's value from a file or from standard input. On a terminal, it
prompts without echo. If the value is a single line, the trailing newline is
removed. A change of labels or of the deletion protection needs no value.

The instances of apps that use the secret are replaced one at a time. If they do
not become healthy, an app without volumes is rolled back to the previous
value, and the update of an app with volumes pauses (see "argon app
update --help"). The command waits for these updates, and fails if one of them
fails. Machines get the new value at their next start.`,
		Example: `  argon secret set db-password
  argon secret set tls-key --file server.key
  pwgen -s 32 1 | argon secret set db-password`,
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Secret]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&file, "file", "-", "read the value from `FILE`, or from standard input if it is -")
	completion.Files(cmd, "file")
	wait.Add(cmd)
	var labels cliflag.Labels
	labels.Add(cmd)
	cliflag.AddProtectionChange(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		old, err := client.Get[*argonv1.Secret](ctx, c, args[0])
		if _, err := watch.IsNotFound(err); err != nil {
			return err
		}
		spec := &argonv1.SecretSpec{}
		change, err := crud.ChangeOf(cmd, args[0], labels, spec, nil)
		if err != nil {
			return err
		}
		changesMeta := len(labels) > 0 || change.DeletionProtection != nil
		if optional := old != nil && changesMeta && file == "-"; !optional || !output.IsTerminal(sess.In) {
			if spec.Value, err = readSecret(ctx, sess, args[0], file); err == nil {
				change.Fields = []string{"value"}
			} else if !optional || !errors.Is(err, errEmpty) {
				return err
			}
		}
		s, updatedApps, err := store(ctx, sess, c, old.GetMeta(), change)
		if err != nil {
			return err
		}
		if err := await(ctx, sess, c, updatedApps, wait); err != nil {
			return fmt.Errorf("roll out the new value of secret %s: %w", args[0], err)
		}
		return output.PrintOne(sess.Out, *f, s, secretColumns)
	})
	return cmd
}

// store creates or updates a secret, and prints the consequences.
func store(
	ctx context.Context, sess *session.Session, c *client.Client, before *argonv1.Meta, change *client.Change,
) (_ *argonv1.Secret, updatedApps map[string]uint32, _ error) {
	if before == nil {
		protect := change.DeletionProtection
		meta := &argonv1.Meta{Name: change.Name, Labels: change.Labels, DeletionProtection: protect != nil && *protect}
		created, _, err := client.Create(ctx, c, &argonv1.Secret{Meta: meta, Spec: change.Spec.(*argonv1.SecretSpec)})
		return created, nil, err
	}
	res, err := client.Set[*argonv1.Secret](ctx, c, change)
	if err != nil {
		return nil, nil, err
	}
	s := res.GetResource().GetSecret()
	if s.GetMeta().GetGeneration() == before.GetGeneration() {
		fmt.Fprintf(sess.Err, "the value of secret %s is unchanged\n", s.GetMeta().GetName())
		return s, nil, nil
	}
	if apps := s.GetStatus().GetApps(); len(apps) > 0 {
		fmt.Fprintf(sess.Err, "replacing the instances of: %s\n", strings.Join(apps, ", "))
	}
	if machines := s.GetStatus().GetMachines(); len(machines) > 0 {
		fmt.Fprintf(sess.Err, "machines that get the new value at their next start: %s\n", strings.Join(machines, ", "))
	}
	return s, res.GetUpdatedApps(), nil
}

var errEmpty = errors.New("value is empty")

func readSecret(ctx context.Context, sess *session.Session, name, file string) (value []byte, err error) {
	switch {
	case file != "-":
		value, err = os.ReadFile(file)
	case output.IsTerminal(sess.In):
		value, err = confirm.ReadHiddenTwice(ctx, sess, "secret "+name)
	default:
		value, err = io.ReadAll(io.LimitReader(sess.In, maxSecretInput))
	}
	if err != nil {
		return nil, fmt.Errorf("read secret %s: %w", name, err)
	}
	if line, rest, _ := bytes.Cut(value, []byte("\n")); len(rest) == 0 {
		value = bytes.TrimSuffix(line, []byte("\r"))
	}
	if len(value) == 0 {
		return nil, fmt.Errorf("secret %s: %w", name, errEmpty)
	}
	return value, nil
}

func rotateCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rotate-key", Short: "Rotate the secret encryption key",
		Long: `Generates a new key, distributes it to all servers with the vote role,
re-encrypts all secrets, and deletes the old key from those servers. Secret
values do not change, and apps keep running.

Once started, the rotation continues automatically despite failures. This
command waits for it and can be run again. All servers with the vote role must
receive the new key first, so start or remove any that are down.

Secrets in earlier catalog backups can be decrypted only with the old key. Keep
the new key with the backups that you take from now on.`,
		Example: "  argon secret rotate-key", Args: command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			line := sess.StartProgress("rotating the secret encryption key")
			req := &argonv1.RotateSecretKeyRequest{}
			err := watch.Until(ctx, c.Secrets.RotateSecretKey, req, func(now *argonv1.RotateSecretKeyResponse) (bool, error) {
				req.From = now.GetFrom() // if this server fails, resume the same rotation on another one
				if waits := now.GetWaitsFor(); len(waits) > 0 {
					line.Set("distributing the new key to: " + strings.Join(waits, ", "))
				} else {
					line.Set(fmt.Sprintf("re-encrypting secrets: %d remaining", now.GetSecretsLeft()))
				}
				return now.GetDone(), nil
			})
			line.Stop()
			if err == nil {
				fmt.Fprintln(sess.Out, "all secrets are encrypted with a new key, and the old key is deleted")
			}
			return err
		}),
	}
}

var secretColumns = []output.Column[*argonv1.Secret]{
	output.Text("name", func(s *argonv1.Secret) string { return s.GetMeta().GetName() }),
	output.Text("apps", func(s *argonv1.Secret) string { return strings.Join(s.GetStatus().GetApps(), ", ") }),
	output.Text("machines", func(s *argonv1.Secret) string { return strings.Join(s.GetStatus().GetMachines(), ", ") }),
	output.Text("set", func(s *argonv1.Secret) string { return output.Time(s.GetStatus().GetSince()) }),
}

// AddFlags adds the flags that pass secrets to a workload.
func AddFlags(cmd *cobra.Command, files, variables *[]string) {
	cmd.Flags().StringArrayVar(files, "secret", nil,
		"expose a secret as a file, `SECRET[:PATH][,OPTION...]`, with the options uid=N, "+
			"gid=N and mode=OCTAL (repeatable; default: /run/secrets/SECRET with mode 0444)")
	cmd.Flags().StringArrayVar(variables, "env-secret", nil, "expose a secret as an environment variable, `NAME=SECRET` (repeatable)")
}

// ParseFiles parses NAME[:PATH[:ro]][,OPTION...].
func ParseFiles(specs []string) (uses []*argonv1.SecretRef, err error) {
	for _, spec := range specs {
		parts := strings.Split(spec, ",")
		name, path, _ := strings.Cut(parts[0], ":")
		path, option, hasOption := strings.Cut(path, ":")
		if hasOption && option != "ro" {
			return nil, fmt.Errorf("--secret %q: unknown option %q: secret files are always read-only", spec, option)
		}
		if name == "" || path != "" && !strings.HasPrefix(path, "/") {
			return nil, fmt.Errorf("invalid --secret %q (want NAME or NAME:PATH, such as tls-key:/etc/tls/key)", spec)
		}
		use := &argonv1.SecretRef{Name: name, Path: path}
		for _, option := range parts[1:] {
			if err := setPermission(use, option); err != nil {
				return nil, fmt.Errorf("--secret %q: %w", spec, err)
			}
		}
		uses = append(uses, use)
	}
	return uses, nil
}

func setPermission(use *argonv1.SecretRef, option string) (err error) {
	var id uint32
	switch name, value, _ := strings.Cut(option, "="); {
	case name == "uid":
		id, err = runopts.ParseID(value)
		use.Uid = &id
	case name == "gid":
		id, err = runopts.ParseID(value)
		use.Gid = &id
	case name == "mode" && value != "":
		use.Mode = value
	default:
		err = fmt.Errorf("unknown option %q (want uid=N, gid=N or mode=OCTAL)", option)
	}
	return err
}

// FormatPermissions returns the options of a secret file in the syntax of --secret, each after a comma.
func FormatPermissions(use *argonv1.SecretRef) (text string) {
	if use.Uid != nil {
		text += fmt.Sprint(",uid=", use.GetUid())
	}
	if use.Gid != nil {
		text += fmt.Sprint(",gid=", use.GetGid())
	}
	if use.GetMode() != "" {
		text += ",mode=" + use.GetMode()
	}
	return text
}

// ParseVariables parses VARIABLE=SECRET.
func ParseVariables(specs []string) (uses []*argonv1.SecretRef, err error) {
	for _, spec := range specs {
		variable, name, _ := strings.Cut(spec, "=")
		if variable == "" || name == "" {
			return nil, fmt.Errorf("invalid --env-secret %q (want VARIABLE=SECRET, such as POSTGRES_PASSWORD=db-password)", spec)
		}
		uses = append(uses, &argonv1.SecretRef{Name: name, Variable: variable})
	}
	return uses, nil
}
