// Package devicepools holds the rules of device pools, and lists the servers' devices. Package placement allocates the
// devices to machines.
package devicepools

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Kind returns the rules of device pools.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.DevicePool, *argonv1.DevicePool]{
		Validate: validate, Plan: plan, Show: show, Warn: warn,
	}
}

var (
	pciAddress = regexp.MustCompile(`^[0-9a-f]{4,8}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-7]$`)
	usbPort    = regexp.MustCompile(`^\d+-\d+(\.\d+)*$`)
)

// validate checks that the addresses in a pool's locations suit its bus.
func validate(pool *catalogv1.DevicePool) error {
	pattern, example := pciAddress, "0000:01:00.0"
	if len(pool.GetSpec().GetUsbIds()) > 0 {
		pattern, example = usbPort, "1-2.3"
	}
	for _, at := range pool.GetSpec().GetLocations() {
		if _, address, has := strings.Cut(at, "/"); has && !pattern.MatchString(address) {
			return fmt.Errorf("invalid location %.80q (want SERVER or SERVER/ADDRESS, such as s1/%s)", at, example)
		}
	}
	return nil
}

// plan checks that the servers of new locations exist.
func plan(_ context.Context, w standard.Write, old, pool *catalogv1.DevicePool) error {
	for _, at := range pool.GetSpec().GetLocations() {
		server, _, _ := strings.Cut(at, "/")
		if _, ok := resource.ByName(&w.State.Servers, server); !ok && !slices.Contains(old.GetSpec().GetLocations(), at) {
			return resource.NotFound(catalog.KindServer, server)
		}
	}
	return nil
}

// show reveals nothing about servers or other projects to a tenant.
func show(st *catalog.State, caller authz.Rights, pool *catalogv1.DevicePool, out *argonv1.DevicePool) bool {
	tenant := caller.Cluster == authz.None
	if tenant && !slices.Contains(pool.GetSpec().GetProjects(), record.ProjectName(st.Project())) {
		return false
	}
	out.Status = status(st, pool)
	schema.SetConditions(out, strings.Join(warn(out), "; "), "") // It needs the devices.
	if tenant {
		out.Status.Devices, out.Spec.Locations, out.Spec.Projects, out.Meta.LastChange = nil, nil, nil, nil
	}
	return true
}

func status(st *catalog.State, pool *catalogv1.DevicePool) *argonv1.DevicePoolStatus {
	status := &argonv1.DevicePoolStatus{}
	for s := range st.Servers.InProject() {
		for _, d := range s.GetInventory().GetDevices() {
			if !placement.InPool(pool, s, d) {
				continue
			}
			device := deviceView(st, s, d)
			status.Devices = append(status.Devices, device)
			status.Total++
			if d.GetProblem() == "" && device.GetMachine() == "" && placement.CanRunWorkloads(st, s.GetMeta().GetId()) {
				status.Free++
			}
		}
	}
	return status
}

func warn(pool *argonv1.DevicePool) []string {
	usable := func(d *argonv1.HostDeviceView) bool { return d.GetDevice().GetProblem() == "" }
	if slices.ContainsFunc(pool.GetStatus().GetDevices(), usable) {
		return nil
	}
	return []string{fmt.Sprintf("device pool %s has no usable device yet: check the list of the servers' devices",
		pool.GetMeta().GetName())}
}
