// Package cephtest runs a minimal real Ceph cluster for tests, deployed by package deploy.
package cephtest

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// Cluster is a running Ceph cluster with CephX, one daemon of each type, an RBD pool and a file system.
type Cluster struct {
	// Client has all permissions. Connection and Key are its configuration.
	Client     *cephcli.Client
	Connection *argonv1.CephConnection
	Key        string
}

// Require skips the test unless this host can run Ceph.
func Require(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 || !deploy.Available() {
		t.Skip("needs root and the packages " + deploy.Packages)
	}
}

// Start is like StartCluster, but returns only the client.
func Start(t testing.TB) *cephcli.Client {
	t.Helper()
	return StartCluster(t).Client
}

// StartCluster starts a cluster on a random loopback address, and waits until it serves I/O. The
// cluster stops when the test ends.
func StartCluster(t testing.TB) *Cluster {
	t.Helper()
	Require(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	node := newNode(t)
	disk := deploy.Disk{UUID: uuid.NewString(), Path: Device(t, 8<<30)}
	startDaemons := supervise(t, node)
	key := deploy.NewKey()
	connection := &argonv1.CephConnection{
		Fsid: node.FSID, Monitors: node.Monitors, User: deploy.User, Pool: deploy.Pool, FileSystem: deploy.FileSystem,
	}
	client, err := cephcli.New(filepath.Join(node.Dir, "client.conf"), connection, key)
	check(t, err)

	check(t, node.Bootstrap(ctx, "a", key))
	startDaemons()
	check(t, node.PrepareManager(ctx, client, "a"))
	check(t, node.PrepareMDS(ctx, client, "a"))
	startDaemons()
	check(t, node.PrepareOSD(ctx, client, disk))
	startDaemons()
	admin := deploy.Admin{Client: client}
	check(t, admin.CreatePools(ctx, deploy.Layout{Replicas: 1, FailureDomain: "host"}))
	for {
		serving, err := admin.Serving(ctx)
		check(t, err)
		if serving {
			return &Cluster{Client: client, Connection: connection, Key: key}
		}
		check(t, backoff.Sleep(ctx, time.Second))
	}
}

func newNode(t testing.TB) deploy.Node {
	dir, err := os.MkdirTemp("", "ceph") // The path of t.TempDir can be too long for sockets.
	check(t, err)
	t.Cleanup(func() { check(t, os.RemoveAll(dir)) })
	address := fmt.Sprintf("127.254.%d.%d", rand.N(256), 1+rand.N(254))
	node := deploy.Node{
		Dir: dir, RunDir: dir, FSID: uuid.NewString(), Monitors: deploy.MonHost(address),
		Address: address, Location: deploy.LocationOf("test", ""),
	}
	check(t, node.Configure())
	return node
}

// supervise returns a function that starts the node's prepared daemons.
func supervise(t testing.TB, node deploy.Node) func() {
	thread := proc.NewThread()
	t.Cleanup(thread.Close)
	services := proc.NewServices(thread, os.Environ(), slog.New(slog.NewTextHandler(t.Output(), nil)))
	t.Cleanup(services.Close)
	return func() {
		daemons, err := node.Daemons()
		check(t, err)
		var desired []proc.Service
		for _, d := range daemons {
			desired = append(desired, node.Service(d))
		}
		services.Set("", desired)
	}
}

// Device returns the path of an empty, sparse loop device. The kernel releases the device once the
// test has ended and its last user has closed it, even if the test is killed.
func Device(t testing.TB, size int64) string {
	t.Helper()
	file, err := os.CreateTemp("", "osd")
	check(t, err)
	defer os.Remove(file.Name())
	defer file.Close()
	check(t, file.Truncate(size))
	out, err := exec.Command("losetup", "--find", "--show", file.Name()).CombinedOutput()
	if err != nil {
		t.Fatalf("create loop device: %v: %s", err, out)
	}
	device, err := os.Open(strings.TrimSpace(string(out)))
	check(t, err)
	t.Cleanup(func() { check(t, device.Close()) })
	check(t, exec.Command("losetup", "--detach", device.Name()).Run()) // Detaching is deferred while the device is open.
	return device.Name()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
