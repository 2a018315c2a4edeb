package registry

import (
	"context"
	"fmt"
	"io"
	strings "strings"
	"unicode/utf8"

	"connectrpc.com/connect"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image"
)

// maxPasswordInput exceeds the server's limit, so that a long password is rejected, not truncated.
const maxPasswordInput = 1 << 20

type loginFlags struct {
	req                       argonv1.Registry
	caFile                    string
	passwordStdin, fromDocker bool
}

func loginCommand(sess *session.Session) *cobra.Command {
	l := loginFlags{req: argonv1.Registry{Meta: &argonv1.Meta{}, Spec: &argonv1.RegistrySpec{}}}
	cmd := &cobra.Command{
		Use: "login HOST[:PORT]", Short: "Store the project's login and CA for a registry",
		Long: `Checks a login against the registry, and stores it encrypted in the cluster. All
pulls in the project then use it. It replaces the registry's earlier settings.
For a registry at a private address, a cluster admin must first allow the
address (see "argon cluster set --help").`,
		Example: `  argon registry login registry.example.com --username ci
  cat token | argon registry login registry.example.com -u ci --password-stdin
  argon registry login registry.example.com --from-docker
  argon registry login registry.example.com:5000 --ca-file ca.pem`,
		Args: command.Takes("HOST[:PORT]"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Registry]),
		PreRunE: l.check,
	}
	format, f := cliflag.AddFormat(cmd), cmd.Flags()
	f.StringVarP(&l.req.Spec.Username, "username", "u", "", "log in as the user `NAME`")
	f.BoolVar(&l.passwordStdin, "password-stdin", false, "read the password or access token from standard input instead of prompting")
	f.BoolVar(&l.fromDocker, "from-docker", false, "copy the login that Docker or Podman has stored on this host")
	f.StringVar(&l.caFile, "ca-file", "", "trust the PEM CA certificates in `FILE` for this registry")
	f.BoolVar(&l.req.Spec.PlainHttp, "plain-http", false, "allow unencrypted HTTP, which exposes the password to the network")
	f.BoolVar(&l.req.Spec.SkipCheck, "no-check", false, "store the settings without contacting the registry")
	completion.Files(cmd, "ca-file")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		l.req.Meta.Name, _ = image.ParseRegistry(args[0]) // PreRunE has checked it.
		if err := l.read(ctx, sess); err != nil {
			return fmt.Errorf("registry login: %w", err)
		}
		r, _, err := client.Update(ctx, c, &l.req, schema.SpecPath, "spec.password")
		if connect.CodeOf(err) == connect.CodeNotFound {
			r, _, err = client.Create(ctx, c, &l.req)
		}
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *format, r, columns)
	})
	return cmd
}

func (l *loginFlags) check(cmd *cobra.Command, args []string) error {
	switch _, err := image.ParseRegistry(args[0]); {
	case err != nil:
		return command.Usagef(cmd, "%v", err)
	case l.fromDocker && l.req.Spec.Username != "":
		return command.Usagef(cmd, "--from-docker and --username are mutually exclusive")
	case l.passwordStdin && l.req.Spec.Username == "":
		return command.Usagef(cmd, "--password-stdin requires --username")
	case !l.fromDocker && l.req.Spec.Username == "" && l.caFile == "" && !l.req.Spec.PlainHttp:
		return command.Usagef(cmd, "specify --username, --from-docker, --ca-file or --plain-http")
	}
	return nil
}

// read adds the CA certificates and the credentials to the request.
func (l *loginFlags) read(ctx context.Context, sess *session.Session) (err error) {
	var ca, password []byte
	if l.caFile != "" {
		if ca, err = cliflag.ReadSmallFile("--ca-file", l.caFile); err != nil {
			return err
		}
		if l.req.Spec.CaPem = string(ca); len(ca) == 0 || !utf8.Valid(ca) {
			return fmt.Errorf("%s is not a PEM file", l.caFile)
		}
	}
	switch {
	case l.fromDocker:
		return l.readDockerLogin(ctx)
	case l.req.Spec.Username == "":
	case l.passwordStdin || !output.IsTerminal(sess.In):
		password, err = io.ReadAll(io.LimitReader(sess.In, maxPasswordInput))
	default:
		password, err = confirm.ReadHidden(ctx, sess, "password")
	}
	l.req.Spec.Password = strings.TrimRight(string(password), "\r\n")
	return err
}

// readDockerLogin reads the configuration of Docker or Podman, including credential helpers.
func (l *loginFlags) readDockerLogin(ctx context.Context) error {
	host, err := name.NewRegistry(l.req.Meta.Name)
	if err != nil {
		return err
	}
	found, err := authn.Resolve(ctx, authn.DefaultKeychain, host)
	if err != nil {
		return fmt.Errorf("read Docker's configuration: %w", err)
	}
	stored, err := authn.Authorization(ctx, found)
	if err != nil {
		return fmt.Errorf("read Docker's login: %w", err)
	}
	if stored.Password == "" {
		return fmt.Errorf("neither Docker nor Podman has a password for %s: use --username", l.req.Meta.Name)
	}
	l.req.Spec.Username, l.req.Spec.Password = stored.Username, stored.Password
	return nil
}
