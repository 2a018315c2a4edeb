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
	"golang.org/x/term"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// NewCommand returns the "argon secret" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("secret", "Passwords and keys that apps need, and nobody reads",
		`  argon secret set db-password --file password.txt
  argon app run db --image postgres:16 --singleton \
      --env-secret POSTGRES_PASSWORD=db-password
  argon secret ls`,
		setCommand(sess), listCommand(sess), removeCommand(sess), rotateCommand(sess))
	cmd.Long = `Secrets are sealed in the cluster's records. The key is on every server that
may vote, in secret-keys of its data directory, and in no backup of the records:
keep one beside those. Only the apps that use a secret get to see what it
says.`
	return cmd
}

// longestSecret is more than the cluster takes: it says so then.
const longestSecret = 1 << 20

func setCommand(sess *session.Session) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Make a secret, or change what it says",
		Long: `Reads what the secret says from a file, or from standard input; on a terminal
it asks, and shows nothing of what is typed. If that is one line, its end is no
part of the secret.

The instances of apps that use it are replaced, one after the other. If they do
not become healthy, an app without volumes is rolled back to the previous
value, and the update of an app with volumes pauses (see "argon app
update --help"). Machines have the new one when they start next.`,
		Example: `  argon secret set db-password
  argon secret set tls-key --file server.key
  pwgen -s 32 1 | argon secret set db-password`,
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, secretNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&file, "file", "-", "read it from this `FILE`; -: from standard input")
	completion.Files(cmd, "file")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		value, err := readSecret(ctx, sess, args[0], file)
		if err != nil {
			return err
		}
		res, err := client.Call(ctx, c.Secrets.SetSecret, &argonv1.SetSecretRequest{Name: args[0], Value: value})
		if err != nil {
			return err
		}
		switch users := res.GetSecret().GetApps(); {
		case res.GetUnchanged():
			fmt.Fprintf(sess.Err, "secret %s says that already\n", args[0])
		case len(users) > 0:
			fmt.Fprintf(sess.Err, "instances are being replaced of: %s\n", strings.Join(users, ", "))
		}
		if machines := res.GetSecret().GetMachines(); !res.GetUnchanged() && len(machines) > 0 {
			fmt.Fprintf(sess.Err, "machines that have it from their next start on: %s\n", strings.Join(machines, ", "))
		}
		return output.PrintOne(sess.Out, *f, res.GetSecret(), secretColumns)
	})
	return cmd
}

// readSecret reads what a secret is to say.
func readSecret(ctx context.Context, sess *session.Session, name, file string) (value []byte, err error) {
	in, ok := sess.In.(*os.File)
	switch {
	case file != "-":
		value, err = os.ReadFile(file)
	case ok && output.IsTerminal(sess.In):
		value, err = askSecret(ctx, sess, name, int(in.Fd()))
	default:
		value, err = io.ReadAll(io.LimitReader(sess.In, longestSecret))
	}
	if err != nil {
		return nil, fmt.Errorf("secret %s: reading it: %w", name, err)
	}
	if line, rest, _ := bytes.Cut(value, []byte("\n")); len(rest) == 0 {
		value = bytes.TrimSuffix(line, []byte("\r"))
	}
	if len(value) == 0 {
		return nil, fmt.Errorf("secret %s: it is to say something", name)
	}
	return value, nil
}

// askSecret has a person type it, twice, unseen.
func askSecret(ctx context.Context, sess *session.Session, name string, terminal int) ([]byte, error) {
	was, err := term.GetState(terminal)
	if err != nil {
		return nil, err
	}
	type answer struct {
		typed []byte
		err   error
	}
	var typed [2][]byte
	for i, question := range []string{"secret " + name + ": ", "once more: "} {
		fmt.Fprint(sess.Err, question)
		read := make(chan answer, 1)
		go func() { // it ends with the process if nobody types
			line, err := term.ReadPassword(terminal)
			read <- answer{line, err}
		}()
		select {
		case one := <-read:
			fmt.Fprintln(sess.Err)
			if typed[i] = one.typed; one.err != nil {
				return nil, one.err
			}
		case <-ctx.Done():
			fmt.Fprintln(sess.Err)
			return nil, errors.Join(ctx.Err(), term.Restore(terminal, was))
		}
	}
	if !bytes.Equal(typed[0], typed[1]) {
		return nil, errors.New("the two are not the same")
	}
	return typed[0], nil
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List the secrets, and who uses them", Example: "  argon secret ls", Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	req := &argonv1.ListSecretsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Secrets.ListSecrets, req, (*argonv1.ListSecretsResponse).GetSecrets))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, secretColumns)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove secrets that no app uses", Example: "  argon secret rm db-password",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, secretNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "secret %s removed", func(name string) error {
				_, err := client.Call(ctx, c.Secrets.RemoveSecret, &argonv1.RemoveSecretRequest{Name: name})
				return err
			})
		}),
	}
}

func rotateCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rotate-key", Short: "Seal all secrets with another key",
		Long: `Makes a new key, brings it to all servers with the vote role, seals all secrets
anew, and has those servers forget the old key. What secrets say stays the same,
and apps run on.

It goes on by itself once it has begun, whatever fails: this command waits for
it, and can be given again. All servers with the vote role need the new key
first: start those that are down, or remove them.

Backups of the catalog that were taken before can only be used with the old key,
for their secrets. Keep the new one beside those that you take from now on.`,
		Example: "  argon secret rotate-key", Args: command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			line := sess.StartProgress("the key of secrets")
			req := &argonv1.RotateSecretKeyRequest{}
			err := watch.Until(ctx, c.Secrets.RotateSecretKey, req, func(now *argonv1.RotateSecretKeyResponse) (bool, error) {
				req.From = now.GetFrom() // if this server goes away, another one is asked about the same
				if waits := now.GetWaitsFor(); len(waits) > 0 {
					line.Set("the new key is on its way to: " + strings.Join(waits, ", "))
				} else {
					line.Set(fmt.Sprintf("%d secrets are still to be sealed anew", now.GetSecretsLeft()))
				}
				return now.GetDone(), nil
			})
			line.Stop()
			if err == nil {
				fmt.Fprintln(sess.Out, "all secrets are sealed with a new key, and the old one is forgotten")
			}
			return err
		}),
	}
}

func secretNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Secrets.ListSecrets, &argonv1.ListSecretsRequest{}, (*argonv1.ListSecretsResponse).GetSecrets))
	return completion.RecordNames(list, (*argonv1.SecretView).GetSecret), err
}

var secretColumns = []output.Column[*argonv1.SecretView]{
	{Name: "name", Value: func(v *argonv1.SecretView) output.Cell { return output.Plain(v.GetSecret().GetMeta().GetName()) }},
	{Name: "apps", Value: func(v *argonv1.SecretView) output.Cell { return output.Plain(strings.Join(v.GetApps(), ", ")) }},
	{Name: "machines", Value: func(v *argonv1.SecretView) output.Cell { return output.Plain(strings.Join(v.GetMachines(), ", ")) }},
	{Name: "set", Value: func(v *argonv1.SecretView) output.Cell {
		values := v.GetSecret().GetValues()
		return output.Plain(output.Time(values[len(values)-1].GetSince()))
	}},
}

// AddFlags gives a command that runs something the flags for its secrets.
func AddFlags(cmd *cobra.Command, files, variables *[]string) {
	cmd.Flags().StringArrayVar(files, "secret", nil, "have a file with what a secret says, `SECRET[:PATH]`; repeated (default /run/secrets/SECRET)")
	cmd.Flags().StringArrayVar(variables, "env-secret", nil, "set a variable to what a secret says, `NAME=SECRET`; repeated")
}

// ParseFiles reads NAME[:PATH[:ro]].
func ParseFiles(specs []string) (uses []*argonv1.SecretRef, err error) {
	for _, spec := range specs {
		name, path, _ := strings.Cut(spec, ":")
		path, option, hasOption := strings.Cut(path, ":")
		if hasOption && option != "ro" {
			return nil, fmt.Errorf("--secret %q: unknown option %q: secret files are always read-only", spec, option)
		}
		if name == "" || path != "" && !strings.HasPrefix(path, "/") {
			return nil, fmt.Errorf("--secret %q is not NAME or NAME:PATH, such as tls-key:/etc/tls/key", spec)
		}
		uses = append(uses, &argonv1.SecretRef{Name: name, Path: path})
	}
	return uses, nil
}

// ParseVariables reads VARIABLE=SECRET.
func ParseVariables(specs []string) (uses []*argonv1.SecretRef, err error) {
	for _, spec := range specs {
		variable, name, _ := strings.Cut(spec, "=")
		if variable == "" || name == "" {
			return nil, fmt.Errorf("--env-secret %q is not VARIABLE=SECRET, such as POSTGRES_PASSWORD=db-password", spec)
		}
		uses = append(uses, &argonv1.SecretRef{Name: name, Variable: variable})
	}
	return uses, nil
}
