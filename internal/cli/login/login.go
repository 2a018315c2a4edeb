// Package login implements the commands that log in and manage sessions, API tokens and the identity
// provider.
package login

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// attempt holds the flags of "argon login".
type attempt struct {
	sess              *session.Session
	passwords         *Passwords
	user, fingerprint string
	oidc, token       bool
}

// NewCommand returns the "argon login" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "login [SERVER]", Short: "Log in to a cluster", Args: cobra.MaximumNArgs(1),
		Long: `Logs in and saves the session in the --certs directory. A session lasts 12
hours. SERVER is needed only for the first login.

Unless the server has a publicly trusted certificate, the first login asks you
to confirm the fingerprint of the cluster CA. "argon whoami" on a server prints
it. With --password-stdin, a TOTP code is read from the second line.`,
		Example: `  argon login argon.example.com --user alice
  argon login argon.example.com --oidc
  argon login 10.0.0.1 --token-stdin --ca-fingerprint FINGERPRINT < token.txt`,
	}
	a := &attempt{sess: sess, passwords: AddPasswordFlag(sess, cmd)}
	cmd.Flags().StringVar(&a.user, "user", "", "log in as `NAME` with a password")
	cmd.Flags().BoolVar(&a.oidc, "oidc", false, "log in through the identity provider, in a browser on any device")
	cmd.Flags().BoolVar(&a.token, "token-stdin", false, "read an API token from standard input, and use it instead of a session")
	cmd.Flags().StringVar(&a.fingerprint, "ca-fingerprint", "", "trust the cluster only if its CA has this `SHA256` fingerprint")
	cmd.MarkFlagsMutuallyExclusive("user", "oidc", "token-stdin")
	cmd.MarkFlagsMutuallyExclusive("password-stdin", "oidc", "token-stdin")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch sess.Server = cmp.Or(append(args, sess.Server)...); {
		case sess.Server == "":
			return command.Usagef(cmd, "SERVER is missing")
		case a.user == "" && !a.oidc && !a.token:
			return command.Usagef(cmd, "specify --user, --oidc or --token-stdin")
		}
		return a.run(cmd.Context())
	}
	return cmd
}

func (a *attempt) run(ctx context.Context) error {
	dir, err := a.sess.CredentialsDir()
	if err != nil {
		return err
	}
	credentials := &client.Credentials{}
	if credentials.CA, err = a.trustedCA(ctx, dir); err != nil {
		return err
	}
	res, err := withClient(ctx, a.sess.Server, credentials, a.authenticate)
	if err != nil {
		return err
	}
	credentials.Token, credentials.Servers = res.GetToken(),
		cliflag.AddEntries(strings.Split(a.sess.Server, ","), res.GetServers(), strings.TrimSpace)
	me, err := withClient(ctx, a.sess.Server, credentials, func(ctx context.Context, c *client.Client) (*argonv1.WhoAmIResponse, error) {
		return c.Auth.WhoAmI(ctx, &argonv1.WhoAmIRequest{})
	})
	if err != nil {
		return err
	}
	project := chooseProject(me.GetProjects(), a.sess.Project)
	if err := credentials.SaveLogin(dir); err != nil {
		return err
	}
	if err := a.sess.SaveProject(project); err != nil {
		return err
	}
	fmt.Fprintf(a.sess.Out, "logged in as %s until %s\n",
		me.GetUser().GetMeta().GetName(), output.Time(me.GetCredential().GetExpires()))
	if project == "" {
		a.sess.Warn([]string{"you have no role yet: ask an admin to grant one"})
	} else {
		fmt.Fprintf(a.sess.Out, "using project %s\n", project)
	}
	if a.sess.PrefersSocket() {
		a.sess.Warn([]string{"commands on this host use the admin socket: set ARGON_CERTS=" + dir + " to use this login instead"})
	}
	return nil
}

func withClient[R any](
	ctx context.Context, address string, credentials *client.Credentials,
	call func(context.Context, *client.Client) (*R, error),
) (*R, error) {
	c, err := client.Dial(client.Options{Address: address, Credentials: credentials})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return call(ctx, c)
}

// chooseProject returns the preferred project if the user has a role in it, and otherwise the first
// project in which the user has one.
func chooseProject(roles []*argonv1.RoleBinding, preferred string) string {
	if len(roles) == 0 {
		return ""
	}
	i := slices.IndexFunc(roles, func(b *argonv1.RoleBinding) bool { return b.GetProject() == record.ProjectName(preferred) })
	return roles[max(i, 0)].GetProject()
}

// trustedCA returns the cluster's CA certificates once they are known to be genuine. No password is
// sent before that.
func (a *attempt) trustedCA(ctx context.Context, dir string) ([]byte, error) {
	if saved, err := client.LoadWithToken(dir, ""); err == nil {
		options, err := withClient(ctx, a.sess.Server, saved,
			func(ctx context.Context, c *client.Client) (*argonv1.GetLoginOptionsResponse, error) {
				return c.Auth.GetLoginOptions(ctx, &argonv1.GetLoginOptionsRequest{})
			})
		if ca := []byte(options.GetCaCertificatePem()); err == nil {
			return ca, a.checkFingerprint(ca)
		}
	}
	ca, verified, err := client.FetchCA(ctx, a.sess.Server)
	switch {
	case err != nil:
		return nil, err
	case client.HasCertificate(dir):
		return nil, fmt.Errorf("%s holds a client certificate for another cluster: choose another directory with --certs", dir)
	case verified || a.fingerprint != "":
		return ca, a.checkFingerprint(ca)
	case !output.IsTerminal(a.sess.In):
		return nil, errors.New("the cluster CA is not trusted yet: " +
			"add --ca-fingerprint with the value that `argon whoami` prints on a server")
	}
	return ca, confirm.Ask(ctx, a.sess, confirm.Flag{}, []string{
		"The cluster CA has the fingerprint " + client.Fingerprint(ca), "Compare it with the output of `argon whoami` on a server.",
	}, "yes")
}

func (a *attempt) checkFingerprint(ca []byte) error {
	if got := client.Fingerprint(ca); a.fingerprint != "" && !strings.EqualFold(got, a.fingerprint) {
		return fmt.Errorf("the cluster CA has the fingerprint %s, not %s: check the server's address", got, a.fingerprint)
	}
	return nil
}

func (a *attempt) authenticate(ctx context.Context, c *client.Client) (res *argonv1.LoginResponse, err error) {
	if a.oidc {
		return a.deviceFlow(ctx, c)
	}
	if a.token {
		token, err := (&Passwords{sess: a.sess, stdin: true}).Read(ctx, "API token")
		return &argonv1.LoginResponse{Token: strings.TrimSpace(token)}, err
	}
	password := &argonv1.PasswordLogin{User: a.user}
	req := &argonv1.LoginRequest{Method: &argonv1.LoginRequest_Password{Password: password}}
	if password.Password, err = a.passwords.Read(ctx, "password"); err != nil {
		return nil, err
	}
	if res, err = c.Auth.Login(ctx, req); !res.GetTotpRequired() {
		return res, err
	}
	if password.TotpCode, err = a.passwords.Read(ctx, "TOTP code"); err != nil {
		return nil, err
	}
	return c.Auth.Login(ctx, req)
}

func (a *attempt) deviceFlow(ctx context.Context, c *client.Client) (*argonv1.LoginResponse, error) {
	device, err := c.Auth.BeginDeviceLogin(ctx, &argonv1.BeginDeviceLoginRequest{})
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(a.sess.Err, "open %s and confirm the code %s\n", device.GetVerificationUri(), device.GetUserCode())
	defer a.sess.StartProgress("waiting for the login to be approved").Stop()
	for { // Each call waits for one polling interval, and fails once the code has expired.
		res, err := c.Auth.Login(ctx, &argonv1.LoginRequest{Method: &argonv1.LoginRequest_DeviceCode{DeviceCode: device.GetDeviceCode()}})
		if !res.GetPending() {
			return res, err
		}
	}
}

// NewLogoutCommand returns the "argon logout" command.
func NewLogoutCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "logout", Short: "End the session and delete the saved login", Example: "  argon logout", Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			dir, err := sess.CredentialsDir()
			if err != nil {
				return err
			}
			saved, err := client.LoadCredentials(dir)
			if err != nil || saved.Token == "" {
				return fmt.Errorf("%s holds no login", dir)
			}
			_, err = withClient(cmd.Context(), cmp.Or(sess.Server, strings.Join(saved.Servers, ",")), saved,
				func(ctx context.Context, c *client.Client) (*argonv1.LogoutResponse, error) {
					return c.Auth.Logout(ctx, &argonv1.LogoutRequest{})
				})
			if err != nil && connect.CodeOf(err) != connect.CodeUnauthenticated {
				sess.Warn([]string{"the token stays valid until it expires or is removed: " + command.DescribeError(err)})
			}
			return sess.ForEach([]string{dir}, "logged out; deleted the token in %s", client.DeleteLogin)
		},
	}
}
