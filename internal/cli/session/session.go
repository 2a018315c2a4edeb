package session

import (
	"cmp"
	"context"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// Session is what the commands share: where they read and write, and which server
// they talk to.
type Session struct {
	In       io.Reader
	Out, Err io.Writer
	Version  string
	Now      func() time.Time

	// Flags of every command.
	Dir, Socket, Server, Certs string
	// Started: a command was understood and its body began.
	Started bool
}

// Prepare runs before every command.
func (s *Session) Prepare(cmd *cobra.Command) error {
	local := s.Dir != "" || s.Socket != ""
	switch {
	case local && s.Server != "":
		return command.Usagef(cmd, "--server given, and --dir or --socket: choose one")
	case !local:
		s.Server = cmp.Or(s.Server, os.Getenv("ARGON_SERVER"), s.listedServers())
	}
	var err error
	s.Dir, err = filepath.Abs(cmp.Or(s.Dir, os.Getenv("ARGON_DIR"), client.DefaultDir))
	return err
}

// Dial makes the client that the flags ask for.
func (s *Session) Dial() (*client.Client, error) {
	if s.Server == "" {
		return client.Dial(client.Options{Socket: cmp.Or(s.Socket, client.SocketPath(s.Dir))})
	}
	certs, err := s.CredentialsDir()
	if err != nil {
		return nil, err
	}
	credentials, err := client.LoadCredentials(certs)
	if err != nil {
		return nil, err
	}
	return client.Dial(client.Options{Address: s.Server, Credentials: credentials})
}

// WithClient makes a command's body out of one that needs a client.
func (s *Session) WithClient(run func(ctx context.Context, c *client.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := s.Dial()
		if err != nil {
			return err
		}
		defer c.Close()
		ctx, stop := endOnHangup(cmd.Context())
		defer stop()
		if err := run(ctx, c, args); err != nil {
			return err
		}
		s.refreshServers(ctx, c)
		return nil
	}
}

// endOnHangup has a lost terminal end a command in order, unless the command
// was started to outlive it (nohup). A server means something else by SIGHUP.
func endOnHangup(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) {
		return context.WithCancel(ctx)
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// CallWithProgress makes one call, and says on a terminal what is waited for.
func CallWithProgress[Req, Res any](
	ctx context.Context, s *Session, what string,
	method func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), req *Req,
) (*Res, error) {
	defer s.StartProgress(what).Stop()
	return client.Call(ctx, method, req)
}
