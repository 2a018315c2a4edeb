// Package probe inspects a Ceph cluster as a client: it tests whether a key has the permissions that
// Argon needs, and reads the cluster's health. It works with both deployed and external clusters.
package probe

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// unusedClient is a client instance at an address that is reserved for documentation (RFC 5737).
const unusedClient = "192.0.2.1:0/1"

// Cluster describes a Ceph cluster.
type Cluster struct {
	// FSID is the cluster's UUID.
	FSID string
	// Addresses is the result of the function Addresses.
	Addresses []string
}

// Access tests that a key can use a cluster's pool and file system and can fence clients.
func Access(ctx context.Context, to *argonv1.CephConnection, key string) (cluster Cluster, err error) {
	dir, err := os.MkdirTemp("", "argon-ceph")
	if err != nil {
		return Cluster{}, err
	}
	defer os.RemoveAll(dir)
	anyCluster := proto.CloneOf(to)
	anyCluster.Fsid = uuid.Nil.String()
	c, err := cephcli.New(filepath.Join(dir, "ceph.conf"), anyCluster, key)
	if err != nil {
		return Cluster{}, err
	}
	if err := c.JSON(ctx, &cluster, "ceph", "status"); err != nil {
		return Cluster{}, connectionError(c, err)
	}
	if want := to.GetFsid(); want != "" && !strings.EqualFold(want, cluster.FSID) {
		return Cluster{}, fmt.Errorf("the monitors belong to Ceph cluster %s, not %s", cluster.FSID, want)
	}
	if err := checkPool(ctx, c); err != nil {
		return Cluster{}, err
	}
	if _, err := c.Run(ctx, "ceph", "osd", "blocklist", "add", unusedClient, "1"); err != nil {
		return Cluster{}, fmt.Errorf("client.%s cannot blocklist clients, which fencing requires (monitor capability \"profile rbd\"): %w",
			c.User, err)
	}
	if cluster.Addresses, err = Addresses(ctx, c); err != nil {
		return Cluster{}, err
	}
	return cluster, checkFileSystem(ctx, c)
}

// connectionError explains the failure of the first command.
func connectionError(c *cephcli.Client, err error) error {
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("the package ceph-common is not installed")
	case errors.Is(err, syscall.EACCES):
		return fmt.Errorf("the monitors denied access to client.%s; the key is wrong or lacks capabilities", c.User)
	case errors.Is(err, context.DeadlineExceeded), strings.Contains(err.Error(), "timed out"):
		return errors.New("the monitors are unreachable or have no quorum, or one is down and the others reject the key")
	}
	return err
}

func checkPool(ctx context.Context, c *cephcli.Client) error {
	var pools []string
	if err := c.JSON(ctx, &pools, "ceph", "osd", "pool", "ls"); err != nil {
		return err
	}
	if !slices.Contains(pools, c.Pool) {
		return fmt.Errorf("pool %s does not exist (found: %s)", c.Pool, strings.Join(pools, ", "))
	}
	// Removing a missing object needs write access, changes nothing, and works in a full pool.
	_, err := c.Run(ctx, "rados", "--pool", c.Pool, "rm", "--force-full", "argon-probe-"+uuid.NewString())
	if err != nil && !strings.Contains(err.Error(), "No such file") {
		return fmt.Errorf("client.%s cannot write to pool %s: %w", c.User, c.Pool, err)
	}
	return nil
}

func checkFileSystem(ctx context.Context, c *cephcli.Client) error {
	if c.FileSystem == "" {
		return nil
	}
	for _, args := range [][]string{
		{"fs", "get", c.FileSystem}, {"fs", "subvolumegroup", "ls", c.FileSystem}, {"auth", "get-key", "client." + c.User},
	} {
		switch _, err := c.Run(ctx, "ceph", args...); {
		case errors.Is(err, syscall.ENOENT):
			return fmt.Errorf("file system %s does not exist", c.FileSystem)
		case err != nil:
			return fmt.Errorf("client.%s cannot manage subvolumes and their keys, which shares require: %w", c.User, err)
		}
	}
	return nil
}
