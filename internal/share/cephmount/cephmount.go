// Package cephmount mounts a share's CephFS subvolume with the kernel's client or with ceph-fuse, and
// detects when such a mount has failed for good. Managing subvolumes belongs in volume/ceph/cephfs.
package cephmount

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/nfsmount"
)

const (
	fuseProgram = "ceph-fuse"
	// probeInterval is how often Watch checks a mount.
	probeInterval = time.Second
	// closeTimeout is how long Close waits for Ceph.
	closeTimeout = 10 * time.Second
)

// InKernel reports whether the kernel has a CephFS client. It loads the kernel module if
// necessary, and requires CAP_SYS_ADMIN.
var InKernel = capability.Cache(func() bool {
	fd, err := unix.Fsopen("ceph", unix.FSOPEN_CLOEXEC)
	return err == nil && unix.Close(fd) == nil
})

// Available reports whether this host can fetch a share's key and mount its subvolume.
func Available() bool { return installed("ceph") && (InKernel() || installed(fuseProgram)) }

func installed(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

// ClientGroup is the real group ID of the Ceph clients in a container's cgroup. It exempts them from
// the filter that keeps workloads from Ceph's ports. No workload is given this ID.
const ClientGroup = 1<<31 - 2

// InStorageNetwork calls f in the given network namespace, with permission to connect to Ceph.
// Processes that f starts inherit both, but goroutines do not.
func InStorageNetwork(network *os.File, f func() error) error {
	return nsenter.Do(network, func() error {
		// The raw system call changes only this thread, which nsenter discards.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETGID, ClientGroup, 0, 0); errno != 0 {
			return os.NewSyscallError("setgid", errno)
		}
		return f()
	})
}

// Mount is a mounted subvolume.
type Mount struct {
	name, dir string
	// fuse is nil for a kernel mount. Otherwise exited is closed when the process has exited.
	fuse   *exec.Cmd
	exited chan struct{}
}

// New mounts m.Ceph on the existing directory dir, whose parent must be a private tmpfs. The client
// connects to Ceph from the given network namespace. New changes the host name, so the caller must
// have its own UTS namespace. The caller must call Close.
func New(ctx context.Context, m share.Mount, dir string, network *os.File, log io.Writer) (*Mount, error) {
	mount := &Mount{name: m.Name, dir: dir}
	err := InStorageNetwork(network, func() error {
		if m.Ceph.FUSE {
			return mount.startFUSE(ctx, m, log)
		}
		return mountInKernel(m, dir)
	})
	if err != nil {
		return nil, fmt.Errorf("mount share %s from Ceph: %w", m.Name, err)
	}
	return mount, nil
}

func mountInKernel(m share.Mount, dir string) error {
	if err := unix.Sethostname([]byte(m.Ceph.Hostname)); err != nil {
		return fmt.Errorf("set the client's host name: %w", err)
	}
	var monitors []string
	for _, a := range m.Ceph.Monitors {
		monitors = append(monitors, a.String())
	}
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if m.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	// With noshare, each mount has its own session, which can be evicted alone.
	options := fmt.Sprintf("name=%s,secret=%s,mds_namespace=%s,ms_mode=prefer-secure,mount_timeout=15,noshare,noacl",
		m.Ceph.User, m.Ceph.Key, m.Ceph.FileSystem)
	return unix.Mount(strings.Join(monitors, ",")+":"+m.Ceph.Path, dir, "ceph", flags, options)
}

// fuseConf makes the kernel check permissions, because only the kernel knows a process's capabilities.
// It also bypasses the kernel's page cache, in which ceph-fuse 16 leaves stale data after another
// client has overwritten it. The cache inside ceph-fuse is coherent, and stays in use.
const fuseConf = `fuse_disable_pagecache = true
fuse_default_permissions = true
fuse_set_user_groups = false
client_permissions = false
client_die_on_failed_dentry_invalidate = false
`

// mountWrapper runs the next mount command in PATH with only the standard descriptors. ceph-fuse runs
// `mount -o remount` to shrink the kernel's caches, and libfuse 2 lets that child inherit /dev/fuse.
// If ceph-fuse then exits, the child keeps the connection open, and waits forever for its own request.
// No signal ends that wait, so the container would never stop.
const mountWrapper = `#!/bin/bash
for fd in /proc/self/fd/*; do
	fd=${fd##*/}
	((fd > 2)) && exec {fd}>&-
done
PATH=${PATH#*:} exec mount "$@"
`

// wrapMount writes mountWrapper to dir, and returns an environment in which it is the mount command.
func wrapMount(dir string) ([]string, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	err := os.WriteFile(filepath.Join(dir, "mount"), []byte(mountWrapper), 0o700)
	return append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH")), err
}

// startFUSE starts ceph-fuse, and waits until it has mounted the subvolume.
func (m *Mount) startFUSE(ctx context.Context, want share.Mount, log io.Writer) error {
	conf, options := m.dir+".conf", "nosuid,nodev"
	if want.ReadOnly {
		options += ",ro"
	}
	if err := os.WriteFile(conf, append(want.Ceph.ClientConf(), fuseConf...), 0o600); err != nil {
		return err
	}
	env, err := wrapMount(m.dir + ".bin")
	if err != nil {
		return err
	}
	m.fuse = exec.Command(fuseProgram, "-f", "--conf", conf, "--id", want.Ceph.User, "-r", want.Ceph.Path, "-o", options, m.dir)
	m.fuse.Env, m.fuse.Stderr, m.exited = env, log, make(chan struct{})
	if err := m.fuse.Start(); err != nil {
		return err
	}
	go func() {
		_ = m.fuse.Wait() // the result is in ProcessState
		close(m.exited)
	}()
	for {
		var about unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, m.dir, unix.AT_STATX_DONT_SYNC, 0, &about) == nil && about.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-m.exited:
			return fmt.Errorf("%s ended: %s", fuseProgram, m.fuse.ProcessState)
		case <-ctx.Done():
			m.killFUSE()
			return errors.New("no response from the monitors or the metadata server")
		}
	}
}

func (m *Mount) killFUSE() {
	_ = m.fuse.Process.Kill() // fails only if the process has exited
	<-m.exited
}

// Watch returns an error once the mount is unusable, because its client was evicted or has crashed.
// While Ceph is merely unreachable, Watch blocks like any other user of the mount. It returns nil
// after ctx is done and Close has been called.
func (m *Mount) Watch(ctx context.Context) error {
	for backoff.Sleep(ctx, probeInterval) == nil {
		// No client answers this request from its cache.
		_, err := unix.Getxattr(m.dir, "ceph.dir.rbytes", nil)
		if err != nil && !errors.Is(err, unix.EINTR) && ctx.Err() == nil {
			return fmt.Errorf("the mount of share %s has failed: %w", m.name, err)
		}
	}
	return nil
}

// Close writes back cached data and stops the client. If Ceph does not respond in time, Close discards
// the data. The mount point remains until its mount namespace is released.
func (m *Mount) Close() {
	if m.fuse != nil {
		_ = m.fuse.Process.Signal(unix.SIGTERM) // fails only if the process has exited
		defer time.AfterFunc(closeTimeout, m.killFUSE).Stop()
		<-m.exited
		return
	}
	abort := func() { _ = nfsmount.Abort(m.dir) } // the daemon repeats this once it has killed the container
	defer time.AfterFunc(closeTimeout, abort).Stop()
	_ = filetree.SyncFileSystem(m.dir) // no process is left to receive the error
}
