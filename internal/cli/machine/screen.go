package machine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"image/png"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func vncCommand(sess *session.Session) *cobra.Command {
	var listen string
	cmd := &cobra.Command{
		Use:   "vnc NAME",
		Short: "Forward a machine's screen to a VNC viewer",
		Long: `Forwards a machine's screen to a VNC viewer on this host until interrupted,
wherever the machine runs. By default it listens on a port of 127.0.0.1, which
any user on this host can connect to. If --listen is a path, it listens on a
Unix socket that only you can access.`,
		Example: `  argon machine vnc web
  argon machine vnc web --listen 127.0.0.1:5901
  argon machine vnc web --listen /tmp/web.vnc & vncviewer /tmp/web.vnc`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	cmd.Flags().StringVar(&listen, "listen", "127.0.0.1:0",
		"`ADDRESS` to listen on (port 0 selects a free port), or the path of a Unix socket")
	completion.Files(cmd, "listen")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		ln, hint, err := ListenForViewer(ctx, listen)
		if err != nil {
			return fmt.Errorf("machine vnc: %w", err)
		}
		defer ln.Close()
		// If the display is unavailable, report that now rather than when a VNC viewer connects.
		if err := tryDisplay(ctx, c, args[0]); err != nil {
			return err
		}
		fmt.Fprintf(sess.Err, "the screen of %s is available at %s until ctrl-c; connect with: %s\n", args[0], ln.Addr(), hint)
		fmt.Fprintln(sess.Out, ln.Addr())
		return ServeViewers(ctx, ln, func(ctx context.Context, conn net.Conn) {
			if err := ProxyDisplay(ctx, c, args[0], conn); err != nil && ctx.Err() == nil {
				fmt.Fprintf(sess.Err, "machine %s: %s\n", args[0], command.DescribeError(err))
			}
		})
	})
	return cmd
}

// ListenForViewer opens a listener for VNC viewers. It also returns the command line that connects
// a viewer to it.
func ListenForViewer(ctx context.Context, at string) (net.Listener, string, error) {
	var l net.ListenConfig
	if !strings.Contains(at, "/") {
		ln, err := l.Listen(ctx, "tcp", at)
		if err != nil {
			return nil, "", err
		}
		host, port, _ := net.SplitHostPort(ln.Addr().String())
		return ln, fmt.Sprintf("vncviewer %s::%s", host, port), nil
	}
	// Create the socket in a private directory and restrict its permissions there. Only then link
	// the socket to its final path.
	dir, err := os.MkdirTemp(filepath.Dir(at), ".vnc-")
	if err != nil {
		return nil, "", err
	}
	defer os.Remove(dir)
	ln, err := l.Listen(ctx, "unix", filepath.Join(dir, "s"))
	if err != nil {
		return nil, "", err
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	err = os.Chmod(filepath.Join(dir, "s"), 0o600)
	if err == nil {
		err = os.Link(filepath.Join(dir, "s"), at)
	}
	err = errors.Join(err, os.Remove(filepath.Join(dir, "s")))
	if err != nil {
		return nil, "", errors.Join(err, ln.Close())
	}
	return &namedSocket{ln, at}, "vncviewer " + at, nil
}

// namedSocket is a Unix socket listener that was created at a temporary path and then linked to its
// final path.
type namedSocket struct {
	net.Listener
	path string
}

// Addr implements net.Listener.
func (s *namedSocket) Addr() net.Addr { return &net.UnixAddr{Name: s.path, Net: "unix"} }

// Close implements net.Listener.
func (s *namedSocket) Close() error {
	err := s.Listener.Close()
	if removed := os.Remove(s.path); !errors.Is(removed, os.ErrNotExist) {
		err = errors.Join(err, removed)
	}
	return err
}

// ServeViewers calls serve for each connection until ctx is done.
func ServeViewers(ctx context.Context, ln net.Listener, serve func(context.Context, net.Conn)) error {
	var viewers sync.WaitGroup
	defer viewers.Wait()
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	for {
		conn, err := ln.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("machine vnc: %w", err)
		}
		viewers.Go(func() {
			defer conn.Close()
			serve(ctx, conn)
		})
	}
}

type displayStream = *connect.BidiStreamForClientSimple[argonv1.DisplayRequest, argonv1.DisplayResponse]

// tryDisplay waits for the first message from a machine's display.
func tryDisplay(ctx context.Context, c *client.Client, name string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Machines.Display(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&argonv1.DisplayRequest{Name: name}) // Receive returns the error
	_, err = stream.Receive()
	return err
}

// ProxyDisplay copies data between a viewer and a machine's display until either side closes.
func ProxyDisplay(ctx context.Context, c *client.Client, name string, viewer net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Machines.Display(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&argonv1.DisplayRequest{Name: name}) // Receive returns the error
	var typing sync.WaitGroup
	defer typing.Wait()
	defer viewer.Close() // stops the input goroutine
	typing.Go(func() {
		defer cancel()
		sendInput(stream, viewer)
	})
	for {
		m, err := stream.Receive()
		if errors.Is(err, io.EOF) || ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := viewer.Write(m.GetData()); err != nil {
			return nil
		}
	}
}

func sendInput(stream displayStream, viewer io.Reader) {
	buf := make([]byte, 16<<10)
	for {
		n, err := viewer.Read(buf)
		if n > 0 && stream.Send(&argonv1.DisplayRequest{Data: buf[:n]}) != nil {
			return
		}
		if err != nil {
			return
		}
	}
}

func screenshotCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "screenshot NAME FILE",
		Short: "Save a screenshot of a machine as a PNG",
		Long: `Saves a machine's current screen as a PNG. "-" is standard output. Many server
operating systems show nothing on the screen after boot; use the console.`,
		Example:           "  argon machine screenshot web web.png",
		Args:              command.Takes("NAME", "FILE"),
		ValidArgsFunction: completion.ThenFiles(sess, completion.Names[*argonv1.Machine]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			picture, err := screenshot(ctx, c, args[0])
			if err != nil {
				return err
			}
			if args[1] == "-" {
				_, err = output.Raw(sess.Out).Write(picture)
				return err
			}
			size, err := png.DecodeConfig(bytes.NewReader(picture))
			if err != nil {
				return fmt.Errorf("machine screenshot: invalid PNG: %w", err)
			}
			if err := renameio.WriteFile(args[1], picture, 0o600); err != nil {
				return fmt.Errorf("machine screenshot: %w", err)
			}
			fmt.Fprintf(sess.Err, "%s: %d by %d\n", args[1], size.Width, size.Height)
			return nil
		}),
	}
}

// maxScreenshotBytes limits the size of a screenshot accepted from a server.
const maxScreenshotBytes = 64 << 20

func screenshot(ctx context.Context, c *client.Client, name string) ([]byte, error) {
	stream, err := c.Machines.Screenshot(ctx, &argonv1.ScreenshotRequest{Name: name})
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	var picture []byte
	for stream.Receive() {
		if picture = append(picture, stream.Msg().GetData()...); len(picture) > maxScreenshotBytes {
			return nil, errors.New("machine screenshot: image is too large")
		}
	}
	return picture, stream.Err()
}
