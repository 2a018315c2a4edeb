package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// The types of Ceph daemons.
const (
	Mon = "mon"
	Mgr = "mgr"
	MDS = "mds"
	OSD = "osd"
)

// Daemon identifies a Ceph daemon.
type Daemon struct{ Type, ID string }

// String returns the daemon's name in Ceph, such as "osd.3".
func (d Daemon) String() string { return d.Type + "." + d.ID }

// Node is one server's part of a Ceph cluster. Its methods must not be called concurrently.
type Node struct {
	// Dir holds the daemons' configuration, data and logs. RunDir holds their admin sockets.
	Dir, RunDir string
	// FSID is the cluster's UUID, and Monitors is its mon_host option.
	FSID, Monitors string
	// Address is the IP address on which the daemons listen.
	Address  string
	Location Location
}

// preparedFile marks a daemon's data directory as complete. A daemon has never run without it.
const preparedFile = "argon-prepared"

func (n Node) conf() string { return filepath.Join(n.Dir, "ceph.conf") }

func (n Node) path(d Daemon, file string) string { return filepath.Join(n.Dir, d.String(), file) }

// Configure writes the daemons' configuration. It must be called before a daemon is prepared or run.
func (n Node) Configure() error {
	modules, err := n.modulePath()
	if err = errors.Join(err, os.MkdirAll(n.Dir, 0o700), os.MkdirAll(n.RunDir, 0o700)); err == nil {
		err = writeIfChanged(n.conf(), n.config(modules))
	}
	if err != nil {
		return fmt.Errorf("write Ceph configuration: %w", err)
	}
	return nil
}

func writeIfChanged(path string, content []byte) error {
	if old, _ := os.ReadFile(path); bytes.Equal(old, content) {
		return nil
	}
	return renameio.WriteFile(path, content, 0o600)
}

// Daemons returns the daemons that have been prepared on the node.
func (n Node) Daemons() (daemons []Daemon, err error) {
	entries, err := os.ReadDir(n.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list Ceph daemons: %w", err)
	}
	for _, entry := range entries {
		kind, id, ok := strings.Cut(entry.Name(), ".")
		if d := (Daemon{kind, id}); ok && entry.IsDir() && n.Prepared(d) {
			daemons = append(daemons, d)
		}
	}
	return daemons, nil
}

// Prepared reports whether a daemon has a complete data directory. An unreadable directory counts as
// complete, so that an I/O error never causes data to be replaced.
func (n Node) Prepared(d Daemon) bool {
	_, err := os.Stat(n.path(d, preparedFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// Service returns the process that runs a prepared daemon.
func (n Node) Service(d Daemon) proc.Service {
	command := n.command(d, "-d")
	if d.Type == OSD { // A changed command restarts the OSD. A server with a monitor cannot change its address.
		command = append(command, "--public-addr", n.Address)
	}
	return proc.Service{ID: d.String(), Command: command, LogDir: filepath.Join(n.Dir, "log", d.String())}
}

func (n Node) command(d Daemon, args ...string) []string {
	return append([]string{
		"ceph-" + d.Type, "--conf", n.conf(), "--id", d.ID, "--log-file", "",
		"--" + d.Type + "-data", n.path(d, ""), "--keyring", n.path(d, "keyring"),
	}, args...)
}

// Remove deletes the data directory of a stopped daemon.
func (n Node) Remove(d Daemon) error {
	if err := os.RemoveAll(n.path(d, "")); err != nil {
		return fmt.Errorf("remove %s: %w", d, err)
	}
	return nil
}

// prepare calls fill on an empty data directory, unless the daemon is already prepared.
func (n Node) prepare(d Daemon, fill func() error) error {
	if n.Prepared(d) {
		return nil
	}
	err := errors.Join(n.Remove(d), os.Mkdir(n.path(d, ""), 0o700))
	if err == nil {
		err = fill()
	}
	if err == nil {
		err = n.write(d, preparedFile, nil)
	}
	if err != nil {
		return fmt.Errorf("prepare %s: %w", d, err)
	}
	return nil
}

// write durably writes a file in a daemon's data directory.
func (n Node) write(d Daemon, file string, content []byte) error {
	if err := renameio.WriteFile(n.path(d, file), content, 0o600); err != nil {
		return err
	}
	dir, err := os.OpenFile(n.path(d, ""), unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// Bootstrap prepares the first monitor of a new cluster, in which User has the given key and all
// permissions.
func (n Node) Bootstrap(ctx context.Context, name, key string) error {
	return n.prepareMonitor(ctx, name, func(monmap string) ([]byte, error) {
		keyring := fmt.Appendf(nil, "[mon.]\nkey = %s\ncaps mon = \"allow *\"\n[client.%s]\nkey = %s\n", NewKey(), User, key)
		for _, kind := range []string{Mon, Mgr, MDS, OSD} {
			keyring = fmt.Appendf(keyring, "caps %s = \"allow *\"\n", kind)
		}
		return keyring, cephcli.Exec(ctx, "monmaptool", "--conf", n.conf(), "--create", "--fsid", n.FSID, "--addv",
			name, MonHost(n.Address), monmap)
	})
}

// PrepareMonitor prepares an additional monitor. It adds itself to the cluster once it runs and has
// copied the other monitors' data.
func (n Node) PrepareMonitor(ctx context.Context, c *cephcli.Client, name string) error {
	return n.prepareMonitor(ctx, name, func(monmap string) ([]byte, error) {
		if _, err := c.Run(ctx, "ceph", "mon", "getmap", "-o", monmap); err != nil {
			return nil, err
		}
		return c.Run(ctx, "ceph", "auth", "get", "mon.")
	})
}

// prepareMonitor creates a monitor's database. The seed function writes the initial monitor map to a
// file and returns the initial keyring.
func (n Node) prepareMonitor(ctx context.Context, name string, seed func(monmap string) ([]byte, error)) error {
	d := Daemon{Mon, name}
	return n.prepare(d, func() error {
		dir, err := os.MkdirTemp(n.RunDir, "seed") // The data directory must be empty.
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		monmap, keyring := filepath.Join(dir, "monmap"), filepath.Join(dir, "keyring")
		keys, err := seed(monmap)
		if err != nil {
			return err
		}
		if err := os.WriteFile(keyring, keys, 0o600); err != nil {
			return err
		}
		return cephcli.Exec(ctx, n.command(d, "--mkfs", "--monmap", monmap, "--keyring", keyring)...)
	})
}

// PrepareManager prepares a manager.
func (n Node) PrepareManager(ctx context.Context, c *cephcli.Client, name string) error {
	d := Daemon{Mgr, name}
	return n.prepare(d, func() error { return n.createKey(ctx, c, d, Mon, "allow profile mgr", OSD, "allow *", MDS, "allow *") })
}

// PrepareMDS prepares a metadata server.
func (n Node) PrepareMDS(ctx context.Context, c *cephcli.Client, name string) error {
	d := Daemon{MDS, name}
	return n.prepare(d, func() error {
		return n.createKey(ctx, c, d, Mon, "allow profile mds", Mgr, "allow profile mds", OSD, "allow rw tag cephfs *=*", MDS, "allow")
	})
}

func (n Node) createKey(ctx context.Context, c *cephcli.Client, d Daemon, caps ...string) error {
	keyring, err := c.Run(ctx, "ceph", append([]string{"auth", "get-or-create", d.String()}, caps...)...)
	if err != nil {
		return err
	}
	return n.write(d, "keyring", keyring)
}
