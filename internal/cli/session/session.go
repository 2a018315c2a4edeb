package session

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// Session holds the state that commands share: the standard streams and the server to connect to.
type Session struct {
	In       io.Reader
	Out, Err io.Writer
	Version  string
	Now      func() time.Time

	// The global flags.
	Dir, Socket, Server, Certs, Project string
	// Started is set once a command's arguments are valid and its body has started.
	Started bool

	// projectFlag and allProjects record whether --project and --all-projects were given.
	projectFlag, allProjects bool
}

// Prepare runs before every command.
func (s *Session) Prepare(cmd *cobra.Command) error {
	local := s.Dir != "" || s.Socket != ""
	switch {
	case local && s.Server != "":
		return command.Usagef(cmd, "--server cannot be combined with --dir or --socket")
	case !local:
		s.Server = cmp.Or(s.Server, os.Getenv("ARGON_SERVER"), s.listedServers())
	}
	switch s.projectFlag = cmd.Flags().Changed("project"); {
	case s.projectFlag && s.Project == "": // An unset shell variable must not select the default project.
		return command.Usagef(cmd, "--project is empty")
	case s.projectFlag && s.allProjects:
		return command.Usagef(cmd, "--project and --all-projects are mutually exclusive")
	}
	s.Project = cmp.Or(s.Project, os.Getenv("ARGON_PROJECT"), s.savedProject())
	var err error
	s.Dir, err = filepath.Abs(cmp.Or(s.Dir, os.Getenv("ARGON_DIR"), client.DefaultDir))
	return err
}

// Dial creates a client from the connection flags.
func (s *Session) Dial() (c *client.Client, err error) {
	if !s.allProjects {
		return s.DialProject(s.Project)
	}
	return s.dial("", command.HintInterceptor{}, acrossProjects(func(ctx context.Context) (*argonv1.WhoAmIResponse, error) {
		return c.Auth.WhoAmI(ctx, &argonv1.WhoAmIRequest{})
	}))
}

// DialProject is like Dial, but the client acts in the given project.
func (s *Session) DialProject(project string) (*client.Client, error) {
	return s.dial(project, command.HintInterceptor{})
}

func (s *Session) dial(project string, interceptors ...connect.Interceptor) (*client.Client, error) {
	if s.Server == "" && os.Getenv("ARGON_TOKEN") != "" {
		return nil, errors.New("ARGON_TOKEN is set, but the admin socket does not use tokens: add --server, or unset the variable")
	}
	options := client.Options{Project: project, PinNames: !s.allProjects, Interceptors: interceptors}
	if s.Server == "" {
		if err := luks.CheckMounted(s.Dir); err != nil && s.Socket == "" {
			return nil, err
		}
		options.Socket = cmp.Or(s.Socket, client.SocketPath(s.Dir))
		return client.Dial(options)
	}
	certs, err := s.CredentialsDir()
	if err != nil {
		return nil, err
	}
	credentials, err := client.LoadCredentials(certs)
	if token := os.Getenv("ARGON_TOKEN"); token != "" {
		credentials, err = client.LoadWithToken(certs, token)
	}
	if err != nil {
		return nil, err
	}
	options.Address, options.Credentials = s.Server, credentials
	return client.Dial(options)
}

// WithClient adapts a function that needs a client to a cobra RunE function.
func (s *Session) WithClient(run func(ctx context.Context, c *client.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := s.Dial()
		if err != nil {
			return err
		}
		defer c.Close()
		ctx, stop := cancelOnHangup(cmd.Context())
		defer stop()
		if err := run(ctx, c, args); err != nil {
			return err
		}
		s.refreshCredentials(ctx, c)
		return nil
	}
}

// cancelOnHangup cancels the context when the terminal hangs up, unless SIGHUP is ignored (nohup).
// `argon server` must not use this function, because it treats SIGHUP as a request to restart.
func cancelOnHangup(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) {
		return context.WithCancel(ctx)
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// CallWithProgress makes one call and shows a progress message on a terminal while it waits.
func CallWithProgress[Req, Res any](
	ctx context.Context, s *Session, what string,
	method func(context.Context, *Req) (*Res, error), req *Req,
) (*Res, error) {
	defer s.StartProgress(what).Stop()
	return method(ctx, req)
}

// Set is like CallWithProgress, for client.Set.
func Set[R schema.Object](
	ctx context.Context, s *Session, c *client.Client, what string, change *client.Change,
) (*argonv1.UpdateResourceResponse, error) {
	defer s.StartProgress(what).Stop()
	return client.Set[R](ctx, c, change)
}
