package dev

import (
	"context"
	"fmt"
	"net"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file contains the demo's steps for a fault-tolerant machine.

const demoProtected, demoFloatingIP = "steady", "10.91.0.50"

const noProtected = "skipped: there is no such machine"

// tallyResult is the outcome of a connection that has counted until after the kill.
type tallyResult struct {
	count int
	pause time.Duration
	err   error
}

// createProtected creates a fault-tolerant machine with a floating IP, on the server that will be killed.
func (d *demo) createProtected(ctx context.Context) (string, error) {
	if able, err := d.allServersHave(ctx, record.CapFaultTolerance, record.CapNetworks); err != nil || !able {
		return "skipped: requires root, and Linux 6.7 or later", err
	}
	d.tallied = make(chan tallyResult, 1)
	m, _, err := client.Create(ctx, d.api, &argonv1.Machine{
		Meta: &argonv1.Meta{Name: demoProtected},
		Spec: &argonv1.MachineSpec{
			Image: demoImage, Replicas: 2, On: d.home.Name, MemoryBytes: demoMemory,
			OnFailure: argonv1.FailoverPolicy_FAILOVER_POLICY_CONTINUE,
		},
	})
	if err != nil {
		return "", err
	}
	lan, _, err := client.Create(ctx, d.api, &argonv1.Network{
		Meta: &argonv1.Meta{Name: "office"},
		Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: devcluster.LANBridge}}},
	})
	if err != nil {
		return "", err
	}
	_, _, err = client.Create(ctx, d.api, &argonv1.FloatingIP{
		Meta: &argonv1.Meta{Name: demoProtected},
		Spec: &argonv1.FloatingIPSpec{
			NetworkId: lan.GetMeta().GetId(), Ips: []string{demoFloatingIP}, To: &argonv1.FloatingIPTarget{MachineId: m.GetMeta().GetId()},
		},
	})
	return fmt.Sprintf("machine %s runs on %s, at %s", demoProtected, d.home.Name, demoFloatingIP), err
}

// connectProtected waits until the machine has booted and accepts a connection.
func (d *demo) connectProtected(ctx context.Context) (string, error) {
	if d.tallied == nil {
		return noProtected, nil
	}
	address := net.JoinHostPort(demoFloatingIP, counter.TallyPort)
	for {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second) // The kernel would wait ever longer between its SYNs.
		conn, err := d.cluster.DialContext(attempt, "tcp", address)
		cancel()
		if err == nil {
			d.tally = conn
			return "connected to " + address, nil
		}
		if backoff.Sleep(ctx, time.Second) != nil {
			return "", err
		}
	}
}

// countProtected counts over the connection in the background, and waits until the machine has a standby.
func (d *demo) countProtected(ctx context.Context) (string, error) {
	if d.tallied == nil {
		return noProtected, nil
	}
	go func() { d.tallied <- d.countThroughKill() }() // finish closes the connection.
	protected := machine.UntilRunning()
	protected.Reached = func(m *argonv1.Machine) bool { return m.GetStatus().GetProtection().GetProtected() }
	m, err := machine.Follow(ctx, d.api, demoProtected, cliflag.Wait{Timeout: demoTimeout}, protected, func(string) {})
	return "the machine's standby is on " + m.GetStatus().GetProtection().GetStandby(), err
}

func (d *demo) countThroughKill() (r tallyResult) {
	for tally, left := counter.NewTally(d.tally), demoCounts; left > 0 && r.err == nil; {
		if d.isKilled.Load() {
			left--
		}
		asked := d.Now()
		r.count, r.err = tally.Next()
		r.pause = max(r.pause, d.Now().Sub(asked))
	}
	return r
}

func (d *demo) verifyProtected(ctx context.Context) (string, error) {
	if d.tallied == nil {
		return noProtected, nil
	}
	select {
	case r := <-d.tallied:
		return fmt.Sprintf("the same connection has counted on to %d, after a pause of %.2fs; no reboot", r.count, r.pause.Seconds()), r.err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}
