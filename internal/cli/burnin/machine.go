package burnin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/burnin/probe"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/image"
)

// This file contains the checks that run in a virtual machine.

const (
	machineMemory = 256 << 20
	machineFile   = "/file"
	// firstSeed selects the data that must survive, and secondSeed the data that a restore must discard.
	firstSeed, secondSeed = 1, 2
)

// guest is the machine of one server.
type guest struct {
	*burnIn
	target
	name string
	// runID identifies the guest's probe process, which must survive a checkpoint and a migration.
	runID string
}

// checkMachines runs one machine on each server in turn.
func (b *burnIn) checkMachines(ctx context.Context, apps []target) {
	built := b.check(ctx, "", "machine image", func(ctx context.Context, _ *result) error {
		if len(apps) == 0 {
			return skip("the burn-in reaches its machines through an app")
		}
		return b.importProbe(ctx, diskImage, image.AppDisk)
	})
	if !built {
		return
	}
	for i, s := range b.servers {
		g := &guest{burnIn: b, name: fmt.Sprint("guest-", i+1), target: target{server: nameOf(s), via: apps[0].via}}
		migrate := func(ctx context.Context, r *result) error { return g.migrate(ctx, r, i) }
		if b.check(ctx, g.server, "machine", g.boot) && b.check(ctx, g.server, "machine disk", g.write) &&
			b.check(ctx, g.server, "checkpoint", g.checkpointAndRestore) {
			b.check(ctx, g.server, "live migration", migrate)
		}
		b.check(ctx, g.server, "machine removal", func(ctx context.Context, _ *result) error { return b.removeAll(ctx, "machine") })
	}
}

func (g *guest) boot(ctx context.Context, r *result) error {
	_, err := g.api.Resources.CreateResource(ctx, client.CreateRequest(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: g.name},
		Spec: &argonv1.MachineSpec{
			Image: diskImage, DiskBytes: storageBytes, On: g.server, MemoryBytes: machineMemory,
			Priority:  argonv1.Priority_PRIORITY_LOW,
			Rebalance: argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER,
		},
	}))
	if err != nil {
		return err
	}
	m, err := g.awaitRunning(ctx)
	if err != nil {
		return err
	}
	r.Detail = record.FormatEnum(m.GetStatus().GetAcceleration())
	if g.address, err = addressOf(m); err != nil {
		return err
	}
	g.runID, err = g.identify(ctx, g.target)
	return err
}

// awaitRunning waits until the machine runs, and returns an error unless it does so on the server under test.
func (g *guest) awaitRunning(ctx context.Context) (*argonv1.Machine, error) {
	v, err := machine.Follow(ctx, g.api, g.name, cliflag.Wait{Timeout: g.timeout}, machine.UntilRunning(), func(string) {})
	if err == nil && v.GetStatus().GetServerName() != g.server {
		err = fmt.Errorf("the machine started on %s instead: check this server's free memory", v.GetStatus().GetServerName())
	}
	return v, err
}

func (g *guest) write(ctx context.Context, r *result) error {
	return g.writeAndVerify(ctx, r, g.target, g.target, machineFile)
}

// verifyContinued checks that the guest has not restarted, and has the first data in its memory and on its disk.
func (g *guest) verifyContinued(ctx context.Context) error {
	run, err := g.identify(ctx, g.target)
	if err != nil {
		return err
	}
	if run != g.runID {
		return errors.New("the guest has restarted instead of continuing")
	}
	_, err = g.call(ctx, g.target, probe.Request{Op: probe.Verify, File: machineFile, Seed: firstSeed})
	return err
}

func (g *guest) checkpointAndRestore(ctx context.Context, _ *result) error {
	checkpoint := &argonv1.CheckpointMachineRequest{Name: g.name, Checkpoint: g.name}
	if _, err := g.api.Machines.CheckpointMachine(ctx, checkpoint); err != nil {
		return err
	}
	if _, err := g.call(ctx, g.target, probe.Request{Op: probe.Write, File: machineFile, Seed: secondSeed}); err != nil {
		return err
	}
	if err := g.stop(ctx); err != nil {
		return err
	}
	resume := &argonv1.ResumeMachineRequest{Name: g.name, Checkpoint: g.name, Server: g.server}
	if _, err := g.api.Machines.ResumeMachine(ctx, resume); err != nil {
		return err
	}
	if _, err := g.awaitRunning(ctx); err != nil {
		return err
	}
	return g.verifyContinued(ctx)
}

func (g *guest) stop(ctx context.Context) error {
	if _, err := g.api.Machines.StopMachine(ctx, &argonv1.StopMachineRequest{Name: g.name, Force: true}); err != nil {
		return err
	}
	_, err := machine.Follow(ctx, g.api, g.name, cliflag.Wait{Timeout: g.timeout}, machine.UntilStopped(), func(string) {})
	return err
}

// migrate moves the machine from the server at an index to the next server that can receive it. In a uniform
// cluster, every server thus sends and receives once.
func (g *guest) migrate(ctx context.Context, r *result, index int) error {
	res, err := g.api.Machines.ListMigrationTargets(ctx, &argonv1.ListMigrationTargetsRequest{Name: g.name})
	if err != nil {
		return err
	}
	obstacles := map[string]string{}
	for _, t := range res.GetTargets() {
		obstacles[t.GetServer()] = t.GetObstacle()
	}
	others := slices.Concat(g.servers[index+1:], g.servers[:index])
	if len(others) == 0 {
		return skip("there is no other server")
	}
	i := slices.IndexFunc(others, func(s *argonv1.Server) bool { return obstacles[nameOf(s)] == "" })
	if i < 0 {
		return fmt.Errorf("no server can receive the machine; %s: %s", nameOf(others[0]), obstacles[nameOf(others[0])])
	}
	summary, err := machine.Migrate(ctx, g.api, g.name, nameOf(others[i]))
	if err != nil {
		return err
	}
	r.Detail = fmt.Sprintf("to %s, %s", nameOf(others[i]), summary)
	return g.verifyContinued(ctx)
}
