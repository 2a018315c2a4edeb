// Package devcluster runs a cluster of real servers on one host, for experiments, the demo, tests
// and benchmarks.
//
// It starts and stops `argon server` processes, each with its own directory and address, and
// injects faults: killing or pausing all of a server's processes, cutting links, filling disks and
// cutting power. It contains no server logic and drives servers only through their binary and API.
package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// Options describes the cluster to start.
type Options struct {
	// Dir holds the servers' directories and dev.json, and is created if necessary. Empty means a
	// new directory under the system's temporary directory. The path is limited to 39 bytes,
	// because Unix socket paths are derived from it.
	Dir string
	// Servers is the number of servers, which are named s1 to sN.
	Servers int
	// Witness makes the last server a witness, which only votes.
	Witness bool
	// Netns puts each server in its own network namespace, connected by a bridge in another
	// namespace, so that links can be cut. It requires root.
	Netns bool
	// IPv6 gives the servers only IPv6 addresses. It requires Netns.
	IPv6 bool
	// DataLink sends volume data over a separate link, eth1. It requires Netns.
	DataLink bool
	// Disk, if nonzero, gives each server a separate file system of this size in bytes. Tests can
	// simulate a full disk or a power loss on that file system. It requires root.
	Disk int64
	// VolumeDisk, if nonzero, gives each server a separate disk of this size in bytes for its
	// volumes. Tests can cause that disk to hang or fail. VolumeDisk cannot be combined with Disk,
	// and requires root.
	VolumeDisk int64
	// CatalogDisk puts each voter's etcd data on a separate disk, which tests can make hang. It
	// cannot be combined with Unformed, and requires root.
	CatalogDisk bool
	// Unformed starts the servers without forming a cluster, so that the caller can join them to an
	// existing one.
	Unformed bool
	// Zones puts each server in its own zone, or in one of MaxZones zones in turn.
	Zones bool
	// Binary is the argon executable to run. Empty means the current executable.
	Binary string
	// Flags and Env are passed to each `argon server`.
	Flags, Env []string
	// Settings holds the cluster's settings. Nil means the defaults.
	Settings *argonv1.Settings
	// Progress is called with a description of the current step. It may be nil.
	Progress func(string)
}

// These constants limit the values in Options.
const (
	MaxServers = 128
	MaxZones   = 8
	maxDirLen  = 39
)

// Cluster is a set of servers on this host. The servers outlive the Cluster value, and another
// process can take them over with [Open]. It is safe for concurrent use, but two processes must not
// modify the same cluster concurrently.
type Cluster struct {
	state    state
	network  *network // nil without namespaces
	servers  []*Server
	progress func(string)

	saving sync.Mutex
}

// Up starts the servers and forms a cluster. It returns once every server is ready and the cluster
// has the expected number of voters. On error it stops everything that it started, but keeps the
// directory for its logs.
func Up(ctx context.Context, o Options) (*Cluster, error) {
	c, err := plan(o)
	if err != nil {
		return nil, err
	}
	if err := c.up(ctx, o); err != nil {
		stop := context.WithoutCancel(ctx)
		return nil, errors.Join(fmt.Errorf("dev cluster in %s: %w", c.state.Dir, err), c.Down(stop, KeepData))
	}
	return c, nil
}

// Open returns the cluster that was started in dir.
func Open(dir string) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	s, err := loadState(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("no dev cluster in %s: start one with `argon dev up`", dir)
	}
	if err != nil {
		return nil, err
	}
	return newCluster(*s, nil), nil
}

func newCluster(s state, progress func(string)) *Cluster {
	if progress == nil {
		progress = func(string) {}
	}
	c := &Cluster{state: s, progress: progress}
	if s.Netns {
		c.network = &network{id: s.ID}
	}
	for i := range s.Servers {
		c.servers = append(c.servers, &Server{cluster: c, serverState: &c.state.Servers[i]})
	}
	return c
}

// Dir returns the cluster's directory.
func (c *Cluster) Dir() string { return c.state.Dir }

// Servers returns all servers, starting with s1.
func (c *Cluster) Servers() []*Server { return c.servers }

// Server returns the server with the given name.
func (c *Cluster) Server(name string) (*Server, error) {
	for _, s := range c.servers {
		if s.Name == name {
			return s, nil
		}
	}
	return nil, fmt.Errorf("dev cluster in %s: no server %q (want s1 to s%d)", c.state.Dir, name, len(c.servers))
}

func (c *Cluster) up(ctx context.Context, o Options) error {
	if err := c.save(func() {}); err != nil {
		return err
	}
	if c.network != nil {
		c.progress("creating network namespaces")
		if err := c.network.up(ctx, c.state.Servers); err != nil {
			return err
		}
	}
	if c.state.Disk > 0 {
		c.progress("creating disks")
		for _, s := range c.servers {
			if err := s.makeDisk(ctx, c.state.Disk); err != nil {
				return fmt.Errorf("dev server %s: create disk: %w", s.Name, err)
			}
		}
	}
	if c.state.VolumeDisk > 0 {
		c.progress("creating volume disks")
		for _, s := range c.servers {
			if err := s.makeVolumeDisk(ctx, c.state.VolumeDisk); err != nil {
				return fmt.Errorf("dev server %s: create volume disk: %w", s.Name, err)
			}
		}
	}
	if c.state.CatalogDisk {
		c.progress("creating catalog disks")
		for _, s := range c.servers {
			if err := format(ctx, s.catalogDiskPath(), s.catalogMount(), catalogDiskSize); err != nil {
				return fmt.Errorf("dev server %s: create catalog disk: %w", s.Name, err)
			}
		}
	}
	c.progress("starting servers")
	if err := c.each(ctx, func(ctx context.Context, s *Server) error { return s.Start(ctx) }); err != nil || o.Unformed {
		return err
	}
	if err := c.form(ctx, o.Settings); err != nil {
		return err
	}
	if err := c.WaitReady(ctx); err != nil || !c.state.CatalogDisk {
		return err
	}
	return c.moveCatalogs(ctx)
}

// maxJoins limits the concurrent joins, whose transactions conflict with each other.
const maxJoins = 4

// form initializes a cluster on the first server and joins the others to it.
func (c *Cluster) form(ctx context.Context, settings *argonv1.Settings) error {
	first := c.servers[0]
	api, err := first.Client()
	if err != nil {
		return err
	}
	defer api.Close()
	c.progress("initializing the cluster on " + first.Name)
	_, err = api.Cluster.Init(ctx, &argonv1.InitRequest{
		ClusterName: "dev", ServerName: first.Name, Zone: first.Zone, DataAddress: first.DataAddress, Settings: settings,
	})
	if err != nil {
		return first.wrapError("init", err)
	}
	c.progress("joining the other servers")
	joining := make(chan struct{}, maxJoins)
	return c.each(ctx, func(ctx context.Context, s *Server) error {
		if s == first {
			return nil
		}
		joining <- struct{}{}
		defer func() { <-joining }()
		token, err := api.Cluster.CreateToken(ctx, &argonv1.CreateTokenRequest{})
		if err != nil {
			return first.wrapError("token", err)
		}
		return s.join(ctx, first.Address, token.GetToken())
	})
}

// each calls do for all servers concurrently.
func (c *Cluster) each(ctx context.Context, do func(context.Context, *Server) error) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, s := range c.servers {
		group.Go(func() error { return do(ctx, s) })
	}
	return group.Wait()
}

// Keep specifies whether Down keeps the cluster's data.
type Keep bool

// These are the values of Keep.
const (
	KeepNothing Keep = false
	KeepData    Keep = true
)

// Down kills all processes and removes all namespaces of the cluster, including those left by a
// crashed run. Unless keep is KeepData, it also removes the files that Up created.
func (c *Cluster) Down(ctx context.Context, keep Keep) error {
	c.progress("stopping servers")
	if c.state.VolumeDisk > 0 {
		for _, s := range c.servers {
			_ = s.FreeDisk(ctx) // A process that is blocked on a hung disk cannot be killed.
		}
	}
	if c.state.CatalogDisk {
		_ = c.FreeCatalog(ctx) // This fails unless the disks hang.
	}
	err := c.each(ctx, func(ctx context.Context, s *Server) error { return s.Kill(ctx) })
	if c.network != nil {
		err = errors.Join(err, c.network.down(ctx))
	}
	for _, s := range c.servers {
		s.unmountAdded()
	}
	if c.state.CatalogDisk {
		err = errors.Join(err, c.each(ctx, func(ctx context.Context, s *Server) error { return s.unmountCatalog(ctx) }))
	}
	if c.state.Disk > 0 {
		err = errors.Join(err, c.each(ctx, func(ctx context.Context, s *Server) error { return s.unmount(ctx) }))
	}
	if c.state.VolumeDisk > 0 {
		err = errors.Join(err, c.each(ctx, func(ctx context.Context, s *Server) error { return s.unmountVolumeDisk(ctx) }))
	}
	if err != nil || keep == KeepData {
		return err
	}
	for _, s := range c.servers {
		err = errors.Join(err, cgroup.Clean(cgroup.ServerName(s.Dir)), os.RemoveAll(s.Dir))
		for _, beside := range []string{s.diskPath(), s.bootPath(), s.lowerFSPath(), s.lowerFSPath() + ".disk", s.Dir +
			".log", s.catalogMount(), s.catalogDiskPath()} {
			err = errors.Join(err, os.RemoveAll(beside))
		}
	}
	if err = errors.Join(err, os.Remove(statePath(c.state.Dir))); err != nil {
		return fmt.Errorf("remove dev cluster in %s: %w", c.state.Dir, err)
	}
	_ = os.Remove(c.state.Dir) // This fails harmlessly if the directory holds other files.
	return nil
}
