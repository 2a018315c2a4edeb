package burnin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	appcmd "github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/burnin/probe"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file contains the checks that run in apps, and the way in which the burn-in calls its probes.

const (
	// Each of these apps has an instance on every server. Only shareClient mounts the share, so that a server that
	// cannot mount it still gets the other checks.
	probeApp, shareClient = "probe", "client"
	shareName             = "files"
	// An image that is made from an executable has that executable at "/" plus the image's name.
	appImage, diskImage = "probe", "probe-disk"
	// dataDir is the mount point of a volume or share.
	dataDir          = "/data"
	instanceMemory   = 128 << 20
	fileServerMemory = 256 << 20
	storageBytes     = 1 << 30
)

func (b *burnIn) importProbe(ctx context.Context, name string, format image.Format) error {
	header := &argonv1.ImportImageRequest_Header{Name: name, Format: string(format), Source: name}
	_, err := imagecmd.Import(ctx, b.api, header, bytes.NewReader(program), func(string, uint64, uint64) {})
	return err
}

func appSpec() *argonv1.AppSpec {
	return &argonv1.AppSpec{Everywhere: true, Template: &argonv1.MachineSpec{
		MemoryBytes: instanceMemory, Priority: argonv1.Priority_PRIORITY_LOW,
		Container: &argonv1.Container{ImageId: appImage},
	}}
}

func (b *burnIn) createApp(ctx context.Context) error {
	if err := b.importProbe(ctx, appImage, image.App); err != nil {
		return err
	}
	spec := appSpec()
	spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: dataDir, SizeBytes: storageBytes}}
	_, _, err := client.Create(ctx, b.api, &argonv1.App{Meta: &argonv1.Meta{Name: probeApp}, Spec: spec})
	return err
}

// target is a running probe. The burn-in reaches it by running a command in an app instance, which works from any
// host and needs no published port.
type target struct {
	server  string
	address netip.AddrPort
	via     *argonv1.InstanceOf
}

func addressOf(m *argonv1.Machine) (netip.AddrPort, error) {
	for _, nic := range m.GetSpec().GetNetworks() {
		for _, address := range nic.GetAddresses() {
			ip, err := netip.ParseAddr(address)
			return netip.AddrPortFrom(ip, probe.Port), err
		}
	}
	return netip.AddrPort{}, fmt.Errorf("%s has no IP address: the servers must support networks", m.GetMeta().GetName())
}

// awaitInstance waits until the probe of an app responds on a server.
func (b *burnIn) awaitInstance(ctx context.Context, app string, s *argonv1.Server) (t target, err error) {
	var instance *argonv1.Machine
	var problem string
	err = watch.Resource(ctx, b.api, app, func(now *argonv1.App) (bool, error) {
		problem = now.GetStatus().GetProblem()
		for _, m := range now.GetStatus().GetInstances() {
			if m.GetStatus().GetInstanceOf().GetServerId() == s.GetMeta().GetId() {
				instance, problem = m, m.GetStatus().GetReason()
			}
		}
		return client.IsRunning(instance), nil
	})
	if err != nil {
		return t, fmt.Errorf("wait for the app's instance (%s): %w", problem, err)
	}
	t = target{server: nameOf(s), via: instance.GetStatus().GetInstanceOf()}
	if t.address, err = addressOf(instance); err != nil {
		return t, err
	}
	_, err = b.identify(ctx, t)
	return t, err
}

// identify waits until a probe responds, and returns the ID of its run.
func (b *burnIn) identify(ctx context.Context, t target) (run string, err error) {
	for {
		res, failure := b.call(ctx, t, probe.Request{Op: probe.Identify})
		if failure == nil {
			return res.Run, nil
		}
		if ctx.Err() == nil || err == nil { // An earlier error says more than the timeout.
			err = failure
		}
		if backoff.Sleep(ctx, time.Second/2) != nil {
			return "", err
		}
	}
}

// call sends a request to a probe. It returns an error if the request fails.
func (b *burnIn) call(ctx context.Context, t target, req probe.Request) (res probe.Result, err error) {
	request, _ := json.Marshal(req) // A Request has only strings and numbers.
	out, err := b.exec(ctx, t.via, "/"+appImage, t.address.String(), string(request))
	if err != nil {
		return res, err
	}
	if err := json.Unmarshal(out, &res); err != nil {
		return res, fmt.Errorf("parse the probe's response: %w", err)
	}
	if res.Error != "" {
		return res, errors.New(res.Error)
	}
	return res, nil
}

// exec runs a command in an instance, and returns its standard output.
func (b *burnIn) exec(ctx context.Context, in *argonv1.InstanceOf, command ...string) ([]byte, error) {
	var out, message bytes.Buffer
	start := &argonv1.ExecInAppRequest_Start{Name: in.GetApp(), Instance: in.GetNumber(), Command: command}
	code, err := appcmd.Exec(ctx, &session.Session{Out: &out, Err: &message}, b.api, catalog.KindApp, start, strings.NewReader(""))
	if err == nil && code != 0 {
		err = fmt.Errorf("call the probe: %s", strings.TrimSpace(message.String()))
	}
	return out.Bytes(), err
}

// writeAndVerify makes one probe write a file, and another, or the same, read it back.
func (b *burnIn) writeAndVerify(ctx context.Context, r *result, writer, reader target, file string) error {
	res, err := b.call(ctx, writer, probe.Request{Op: probe.Write, File: file, Seed: firstSeed})
	if r.Measurement = res.Measurement; err != nil {
		return err
	}
	_, err = b.call(ctx, reader, probe.Request{Op: probe.Verify, File: file, Seed: firstSeed})
	return err
}

// checkApps checks that each server runs an app with a volume, and returns the probes that run.
func (b *burnIn) checkApps(ctx context.Context) (running []target) {
	for _, s := range b.servers {
		var t target
		started := b.check(ctx, nameOf(s), "app", func(ctx context.Context, _ *result) (err error) {
			if !record.HasCapability(s, record.CapContainers) {
				return errors.New("the server cannot run apps: this requires root, runc and mkfs.ext4")
			}
			t, err = b.awaitInstance(ctx, probeApp, s)
			return err
		})
		if started {
			running = append(running, t)
			b.check(ctx, t.server, "app volume", func(ctx context.Context, r *result) error {
				return b.writeAndVerify(ctx, r, t, t, dataDir+"/file")
			})
		}
	}
	return running
}

// successor returns the element after the one at index i, or the first after the last.
func successor[T any](list []T, i int) T { return list[(i+1)%len(list)] }

// checkNetwork checks the path from each server to the next.
func (b *burnIn) checkNetwork(ctx context.Context, apps []target) {
	for i, t := range apps {
		b.check(ctx, t.server, "network", func(ctx context.Context, r *result) error {
			if len(apps) == 1 {
				return skip("no other server runs apps")
			}
			peer := successor(apps, i)
			res, err := b.call(ctx, t, probe.Request{Op: probe.MeasureNetwork, Peer: peer.address.String()})
			r.Measurement, r.Detail = res.Measurement, fmt.Sprintf("to %s, MTU %d", peer.server, res.MTU)
			if err != nil {
				return fmt.Errorf("to %s: %w", peer.server, err)
			}
			return nil
		})
	}
}

// checkShare checks that each server mounts a share, and reads the file that another server has written to it.
func (b *burnIn) checkShare(ctx context.Context) {
	if !b.check(ctx, "", "share", b.createShare) {
		return
	}
	var clients []target
	for _, s := range b.servers {
		b.check(ctx, nameOf(s), "share mount", func(ctx context.Context, _ *result) error {
			if !record.HasCapability(s, record.CapNFSClient) {
				return errNoNFSClient
			}
			t, err := b.awaitInstance(ctx, shareClient, s)
			if err == nil {
				clients = append(clients, t)
			}
			return err
		})
	}
	for i, t := range clients {
		b.check(ctx, t.server, "share files", func(ctx context.Context, r *result) error {
			reader := successor(clients, i)
			r.Detail = "read back on " + reader.server
			return b.writeAndVerify(ctx, r, t, reader, dataDir+"/"+t.server)
		})
	}
}

const errNoNFSClient = skip("mounting requires a kernel with the NFS 4 client")

// checkSharePossible returns the reason to skip the checks of a share, or nil. A file server always has the highest
// priority, so it would preempt a user's workload if it did not fit.
func checkSharePossible(servers []*argonv1.ServerView) error {
	var serves, mounts, fits bool
	for _, v := range servers {
		if checkTestable(v) != nil {
			continue
		}
		s := v.GetServer()
		mounts = mounts || record.HasCapability(s, record.CapNFSClient)
		if record.HasCapability(s, record.CapNFSServer) {
			needed := v.GetAllocated().GetMemoryBytes() + fileServerMemory + instanceMemory
			serves, fits = true, fits || needed <= placement.AllocatableMemory(s)
		}
	}
	switch {
	case !serves:
		return skip("serving a share requires nfs-ganesha-vfs and xfsprogs")
	case !mounts:
		return errNoNFSClient
	case !fits:
		return skip("no server has enough free memory for a file server")
	}
	return nil
}

func (b *burnIn) createShare(ctx context.Context, _ *result) error {
	servers, err := query.ListServers(ctx, b.api)
	if err != nil {
		return err
	}
	if err := checkSharePossible(servers); err != nil {
		return err
	}
	size := storageBytes + uint64(len(b.servers))*probe.FileSize
	share := &argonv1.ShareSpec{SizeBytes: size, MemoryBytes: fileServerMemory}
	if _, _, err := client.Create(ctx, b.api, &argonv1.Share{Meta: &argonv1.Meta{Name: shareName}, Spec: share}); err != nil {
		return err
	}
	spec := appSpec()
	spec.Template.Shares = []*argonv1.ShareMount{{Name: shareName, Path: dataDir}}
	_, _, err = client.Create(ctx, b.api, &argonv1.App{Meta: &argonv1.Meta{Name: shareClient}, Spec: spec})
	return err
}
