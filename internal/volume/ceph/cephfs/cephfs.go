// Package cephfs manages the CephFS subvolumes of shares, their snapshots and keys, and the sessions of
// their clients. Every operation can be repeated after a failure.
//
// Deciding which operations are due belongs in controller/subvolumes, and mounting in share/cephmount.
package cephfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// ErrCopying is returned by Clone while Ceph is still copying the snapshot.
var ErrCopying = errors.New("copying the snapshot")

// Subvolume is the subvolume of the share with the given ID. It need not exist.
type Subvolume struct {
	Client  *cephcli.Client
	ShareID string
}

func subvolumeName(shareID string) string { return "argon-" + shareID }

// User returns the CephX user that can mount a share and nothing else, without the prefix "client.".
func User(shareID string, readOnly bool) string {
	if readOnly {
		return subvolumeName(shareID) + "-ro"
	}
	return subvolumeName(shareID) + "-rw"
}

// args returns the arguments of "ceph fs COMMAND" for this subvolume.
func (s Subvolume) args(command string, rest ...string) []string {
	return slices.Concat([]string{"fs"}, strings.Fields(command), []string{s.Client.FileSystem, subvolumeName(s.ShareID)}, rest)
}

func (s Subvolume) run(ctx context.Context, command string, rest ...string) error {
	_, err := s.Client.Run(ctx, "ceph", s.args(command, rest...)...)
	return err
}

func ignore(err error, expected syscall.Errno) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

// Create creates an empty subvolume that all users may write to. Its data has its own RADOS namespace.
func (s Subvolume) Create(ctx context.Context) error {
	return s.run(ctx, "subvolume create", "--namespace-isolated", "--mode", "777")
}

// Clone creates the subvolume as a copy of another share's snapshot. It returns ErrCopying until the
// copy is complete.
func (s Subvolume) Clone(ctx context.Context, sourceID, snapshot string) error {
	var clone struct{ Status struct{ State string } }
	switch err := s.Client.JSON(ctx, &clone, "ceph", s.args("clone status")...); {
	case errors.Is(err, syscall.ENOENT):
		if err := (Subvolume{s.Client, sourceID}).run(ctx, "subvolume snapshot clone", snapshot, subvolumeName(s.ShareID)); err != nil {
			return err
		}
	case err != nil, clone.Status.State == "complete":
		return err
	case clone.Status.State == "failed", clone.Status.State == "canceled":
		return fmt.Errorf("the copy of snapshot %s has the state %q: remove the share", snapshot, clone.Status.State)
	}
	return ErrCopying
}

// SetQuota sets the subvolume's size.
func (s Subvolume) SetQuota(ctx context.Context, bytes uint64) error {
	return s.run(ctx, "subvolume resize", strconv.FormatUint(bytes, 10))
}

// location says where a subvolume's directory and data are.
type location struct {
	Path      string `json:"path"`
	Pool      string `json:"data_pool"`
	Namespace string `json:"pool_namespace"`
}

func (s Subvolume) info(ctx context.Context) (l location, err error) {
	err = s.Client.JSON(ctx, &l, "ceph", s.args("subvolume info")...)
	return l, err
}

// Authorize creates the subvolume's two users, protects its layout, and returns its path. The users
// lack the MDS flags "p" and "s", so they can neither change the quota nor take snapshots.
func (s Subvolume) Authorize(ctx context.Context) (path string, err error) {
	info, err := s.info(ctx)
	if err != nil {
		return "", err
	}
	if info.Namespace == "" {
		return "", fmt.Errorf("subvolume %s has no RADOS namespace, so its keys could read other shares", subvolumeName(s.ShareID))
	}
	for _, mode := range []string{"rw", "r"} {
		_, err := s.Client.Run(ctx, "ceph", "auth", "get-or-create", "client."+User(s.ShareID, mode == "r"),
			"mon", "allow r", "mds", fmt.Sprintf("allow %s path=%s", mode, info.Path),
			"osd", fmt.Sprintf("allow %s pool=%s namespace=%s", mode, info.Pool, info.Namespace))
		if err != nil {
			return "", err
		}
	}
	return info.Path, s.protectLayout(ctx, info)
}

// setNamespace sets the RADOS namespace of a directory's parent. Ceph's programs have no such command.
const setNamespace = `import os, sys, cephfs
conf, user, name, path, namespace = sys.argv[1:]
fs = cephfs.LibCephFS(conffile=conf, auth_id=user)
fs.mount(filesystem_name=name)
fs.setxattr(os.path.dirname(path), "ceph.dir.layout.pool_namespace", namespace.encode(), 0)
fs.shutdown()`

// protectLayout repeats the subvolume's namespace on its parent directory, which belongs to the subvolume
// but is out of its clients' reach. The metadata server lets any writer remove the layout of the
// subvolume's root. New files would then have no namespace, and no client could write to them.
func (s Subvolume) protectLayout(ctx context.Context, l location) error {
	if err := s.Client.Python(ctx, setNamespace, s.Client.FileSystem, l.Path, l.Namespace); err != nil {
		return fmt.Errorf("protect the layout of subvolume %s: %w", subvolumeName(s.ShareID), err)
	}
	return nil
}

// Key returns the key of one of the subvolume's users.
func (s Subvolume) Key(ctx context.Context, readOnly bool) (string, error) {
	key, err := s.Client.Run(ctx, "ceph", "auth", "get-key", "client."+User(s.ShareID, readOnly))
	return strings.TrimSpace(string(key)), err
}

// TakeSnapshot takes a snapshot, unless it exists.
func (s Subvolume) TakeSnapshot(ctx context.Context, name string) error {
	return ignore(s.run(ctx, "subvolume snapshot create", name), syscall.EEXIST)
}

// RemoveSnapshot removes a snapshot if it exists.
func (s Subvolume) RemoveSnapshot(ctx context.Context, name string) error {
	return s.run(ctx, "subvolume snapshot rm", name, "--force")
}

// Remove removes the subvolume with its snapshots and users. Ceph frees the space in the background.
func (s Subvolume) Remove(ctx context.Context) error {
	var snapshots []struct{ Name string }
	err := s.Client.JSON(ctx, &snapshots, "ceph", s.args("subvolume snapshot ls")...)
	if errors.Is(err, syscall.EAGAIN) { // an incomplete clone, which cannot be canceled if it has failed
		err = ignore(s.run(ctx, "clone cancel"), syscall.EINVAL)
	}
	if err := ignore(err, syscall.ENOENT); err != nil {
		return err
	}
	for _, snapshot := range snapshots {
		if err := s.RemoveSnapshot(ctx, snapshot.Name); err != nil {
			return err
		}
	}
	for _, readOnly := range []bool{false, true} {
		if _, err := s.Client.Run(ctx, "ceph", "auth", "rm", "client."+User(s.ShareID, readOnly)); ignore(err, syscall.ENOENT) != nil {
			return err
		}
	}
	return s.run(ctx, "subvolume rm", "--force")
}
