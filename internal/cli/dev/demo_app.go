package dev

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/image"
)

// This file contains the demo's app steps. They run only where containers are available: as root,
// with runc.

// These constants configure the demo's apps.
const (
	demoWeb, demoWebInstances = "web", 3
	demoDB, demoDBPort        = "db", 8081
	demoInstanceMemory        = 32 << 20
)

// allServersHave reports whether every server has all the given capabilities.
func (d *demo) allServersHave(ctx context.Context, needed ...argonv1.Capability) (bool, error) {
	for v, err := range client.All(ctx, d.api.Servers.ListServers, &argonv1.ListServersRequest{},
		(*argonv1.ListServersResponse).GetServers) {
		missing := func(c argonv1.Capability) bool { return !record.HasCapability(v.GetServer(), c) }
		if err != nil || slices.ContainsFunc(needed, missing) {
			return false, err
		}
	}
	return true, nil
}

func (d *demo) runApps(ctx context.Context) (string, error) {
	if able, err := d.allServersHave(ctx, record.CapContainers); err != nil || !able {
		return "skipped: requires root and runc", err
	}
	header := &argonv1.ImportImageRequest_Header{Name: demoWeb, Format: string(image.App)}
	data, err := imagecmd.OpenApp(d.Session, imagecmd.FileSource(d.app), header)
	if err != nil {
		return "", fmt.Errorf("%w: build it with `make demo`, or specify one with --app", err)
	}
	defer data.Close()
	if _, err := imagecmd.Import(ctx, d.api, header, data, func(string, uint64, uint64) {}); err != nil {
		return "", err
	}
	run := func(name string, s *argonv1.AppSpec, arguments ...string) error {
		s.Template = &argonv1.MachineSpec{
			MemoryBytes: demoInstanceMemory, Container: &argonv1.Container{ImageId: demoWeb, Arguments: arguments},
		}
		if s.GetSingleton() {
			s.Template.Ports = []*argonv1.PublishedPort{{ClusterPort: demoDBPort, GuestPort: guestPort}}
		}
		if _, _, err := client.Create(ctx, d.api, &argonv1.App{Meta: &argonv1.Meta{Name: name}, Spec: s}); err != nil {
			return err
		}
		_, err := d.appAtDesiredState(ctx, name)
		return err
	}
	err = errors.Join(
		run(demoWeb, &argonv1.AppSpec{Instances: new(uint32(demoWebInstances))}),
		run(demoDB, &argonv1.AppSpec{
			Singleton: true, Instances: new(uint32(1)), Volumes: []*argonv1.AppVolume{{Name: "data", Path: "/data", SizeBytes: 1 << 30}},
		}, "count"),
	)
	if err != nil {
		return "", err
	}
	d.apps = startWatch(d.cluster, d.observer.Address, demoDBPort, "count")
	first, err := d.apps.until(ctx, func(r counter.Report) bool { return r.Count >= demoCounts })
	if err != nil {
		return "", err
	}
	d.firstRun = first.Boot
	where, err := d.appAtDesiredState(ctx, demoWeb)
	return fmt.Sprintf("app %s runs on %s; app %s reported %d", demoWeb, where, demoDB, first.Count), err
}

// appAtDesiredState waits until all of an app's instances run on live servers, and returns the
// names of those servers.
func (d *demo) appAtDesiredState(ctx context.Context, name string) (where string, err error) {
	err = watch.Resource(ctx, d.api, name, func(now *argonv1.App) (bool, error) {
		var on []string
		for _, m := range now.GetStatus().GetInstances() {
			if !d.killed.IsZero() && m.GetStatus().GetServerName() == d.home.Name {
				return false, nil
			}
			on = append(on, m.GetStatus().GetServerName())
		}
		where = strings.Join(on, ", ")
		return app.AtDesiredState(now), nil
	})
	return where, err
}

func (d *demo) verifyApps(ctx context.Context) (string, error) {
	if d.apps == nil {
		return "skipped: no apps were started", nil
	}
	where, err := d.appAtDesiredState(ctx, demoWeb)
	if err != nil {
		return "", err
	}
	if _, err := d.appAtDesiredState(ctx, demoDB); err != nil {
		return "", err
	}
	promised := d.apps.highest(d.firstRun)
	now, err := d.apps.until(ctx, func(r counter.Report) bool { return r.Boot != d.firstRun || r.Count > promised })
	if err != nil {
		return "", err
	}
	promised = d.apps.highest(d.firstRun)
	if now.Boot != d.firstRun && now.Found < promised {
		return "", fmt.Errorf("LOST: app %s had counted to %d before its server was killed, but the counter in its volume is only %d",
			demoDB, promised, now.Found)
	}
	return fmt.Sprintf("app %s runs on %s; app %s lost nothing and continues at %d", demoWeb, where, demoDB, now.Count), nil
}
