package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Subcommand is the hidden command that calls Main.
const Subcommand = "proxy"

// Options holds what a proxy cannot change while it runs.
type Options struct {
	// RunDir holds the control socket and ConfigFile. Only root may have access.
	RunDir string
	// LogDir receives the access logs.
	LogDir string
	// HTTP, HTTPS and Relay are the addresses to listen on. The first two are empty if the server is only a relay.
	HTTP, HTTPS, Relay string
	// Version has no effect, except that an upgrade changes the command line, which restarts the proxy.
	Version string
}

// ConfigFile returns the path of the Config with which a proxy starts. It lets the proxy restart without the daemon.
func (o Options) ConfigFile() string { return filepath.Join(o.RunDir, "config.json") }

// Args returns the arguments with which the Argon binary runs a proxy.
func (o Options) Args() []string {
	encoded, _ := json.Marshal(o) // Strings always encode.
	return []string{Subcommand, string(encoded)}
}

// Main runs a proxy until ctx is done. It must start as root, and drops its privileges before it accepts a connection.
// options is an Options in JSON form.
func Main(ctx context.Context, options string, logger *slog.Logger) error {
	// Package http writes a backend's stray bytes to the standard logger.
	slog.SetDefault(logger)
	slog.SetLogLoggerLevel(slog.LevelDebug)
	var o Options
	if err := json.Unmarshal([]byte(options), &o); err != nil {
		return fmt.Errorf("decode the proxy's options: %w", err)
	}
	config, err := os.ReadFile(o.ConfigFile())
	if err != nil {
		return err
	}
	p, err := New(config, ".", logger)
	if err != nil {
		return err
	}
	listeners, err := o.listen(ctx)
	if err != nil {
		return err
	}
	if err := sandbox.Enter(o.LogDir); err != nil {
		return err
	}
	// Near this limit, collections are frequent enough to keep the figure for the live heap current.
	debug.SetMemoryLimit(maxLiveBytes * 3 / 2)
	p.Serve(ctx, listeners)
	return nil
}

// listen tolerates TCP ports that are in use, because a relay is of use without the public ports.
func (o Options) listen(ctx context.Context) (l Listeners, err error) {
	l.Failures = map[string]string{}
	for address, ln := range map[string]*net.Listener{o.HTTP: &l.HTTP, o.HTTPS: &l.HTTPS, o.Relay: &l.Relay} {
		if address == "" {
			continue
		}
		config := net.ListenConfig{}
		if config.SetMultipathTCP(false); address != o.Relay {
			config.Control = setPublicOptions
		}
		if *ln, err = config.Listen(ctx, "tcp", address); err != nil {
			l.Failures[address] = err.Error()
		}
	}
	socket := filepath.Join(o.RunDir, socketName)
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return l, err
	}
	l.Control, err = new(net.ListenConfig).Listen(ctx, "unix", socket)
	return l, err
}

// setPublicOptions lets this server's workloads connect, and disconnects clients that stop reading.
func setPublicOptions(_, _ string, c syscall.RawConn) error {
	var err error
	controlErr := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, layout.MarkPublished),
			unix.SetsockoptInt(int(fd), unix.SOL_TCP, unix.TCP_USER_TIMEOUT, int(stallTimeout.Milliseconds())))
	})
	return errors.Join(controlErr, err)
}
