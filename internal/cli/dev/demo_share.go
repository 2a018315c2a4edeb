package dev

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/share"
)

// This file contains the demo's share steps. The clients are machines, because apps would need an
// NFS client in this host's kernel.

// These constants configure the demo's share.
const (
	demoShare, demoSharePath = "files", "/files"
	demoShareBytes           = 320 << 20
	// demoRecords is the number of records that each client appends before and after the failover.
	demoRecords = 5
)

// demoWriters lists the machines that mount the share.
var demoWriters = []string{"left", "right"}

// createShare creates the share. The demo later kills the server that serves it.
func (d *demo) createShare(ctx context.Context) (seen string, err error) {
	if able, err := d.allServersHave(ctx, record.CapContainers, record.CapNFSServer); err != nil || !able || !devcluster.HasNetns() {
		return "skipped: requires root, runc, nfs-ganesha-vfs and xfsprogs", err
	}
	req := &argonv1.Share{
		Meta: &argonv1.Meta{Name: demoShare},
		Spec: &argonv1.ShareSpec{SizeBytes: demoShareBytes, Replicas: 3},
	}
	if _, _, err := client.Create(ctx, d.api, req); err != nil {
		return "", err
	}
	if _, err := d.appAtDesiredState(ctx, demoShare); err != nil {
		return "", err
	}
	res, err := client.Get[*argonv1.Share](ctx, d.api, demoShare)
	d.share = res
	return fmt.Sprintf("share %s is served by %s", demoShare, d.share.GetStatus().GetFileServer().GetStatus().GetServerName()), err
}

// createWriters starts the share's clients on servers that will survive.
func (d *demo) createWriters(ctx context.Context) (string, error) {
	if d.share == nil {
		return "skipped: there is no share", nil
	}
	d.ledger = newLedgerWatch()
	others := slices.DeleteFunc(slices.Clone(d.cluster.Servers()), func(s *devcluster.Server) bool { return s == d.home })
	for i, name := range demoWriters {
		if err := d.startWriter(ctx, name, others[i]); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("machine %s runs on %s, and machine %s on %s", demoWriters[0], others[0].Name, demoWriters[1], others[1].Name), nil
}

func (d *demo) shareFiles(ctx context.Context) (string, error) {
	if d.share == nil {
		return "skipped: there is no share", nil
	}
	records, _, err := d.ledger.await(ctx, demoWriters, demoRecords)
	return fmt.Sprintf("they have fsynced %d records", records), err
}

// startWriter creates a machine that mounts the share and runs the ledger program on it.
func (d *demo) startWriter(ctx context.Context, name string, on *devcluster.Server) error {
	address, err := netip.ParseAddr(d.share.GetStatus().GetAddresses()[0])
	if err != nil {
		return fmt.Errorf("parse the address of share %s: %w", demoShare, err)
	}
	_, err = d.api.Resources.CreateResource(ctx, client.CreateRequest(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: name},
		Spec: &argonv1.MachineSpec{
			Image: demoImage, Replicas: 2, On: on.Name, MemoryBytes: demoMemory,
			Shares: []*argonv1.ShareMount{{Name: demoShare}},
		},
	}))
	if err != nil {
		return err
	}
	if _, err := machine.Follow(ctx, d.api, name, cliflag.Wait{Timeout: demoTimeout}, machine.UntilRunning(), func(string) {}); err != nil {
		return err
	}
	m := share.Mount{Address: address, Path: demoSharePath}
	return d.ledger.run(on, name, fmt.Sprintf("mkdir %s; until mount -t %s -o %s %s %[1]s; do sleep 1; done; ledger %[1]s",
		m.Path, share.FileSystemType, m.Options(), m.Source()))
}

func (d *demo) verifyShare(ctx context.Context) (string, error) {
	if d.share == nil {
		return "skipped: there is no share", nil
	}
	where, err := d.appAtDesiredState(ctx, demoShare)
	if err != nil {
		return "", err
	}
	records, stall, err := d.ledger.await(ctx, demoWriters, demoRecords)
	return fmt.Sprintf("share %s is served by %s; its clients stalled for %.2fs, saw no error, and lost none of %d records",
		demoShare, where, stall.Seconds(), records), err
}
