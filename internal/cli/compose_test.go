package cli

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// shopProject returns a Compose project whose service "web" has the given keys.
func shopProject(keys string) string {
	return `
name: shop
x-argon: {memory: 64MiB, volume_size: 320MiB}
volumes: {data: {}, old: {external: true}}
configs: {motd: {content: hunter2}}
services:
  db: {image: app, volumes: [data:/data]}
  web: {image: app, ` + keys + "}\n"
}

const applyStdin = "apply -f - --no-wait"

// A key that is removed from a Compose file must also be removed from the app.
func TestComposeKeysConverge(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("{name: old, services: {a: {image: app, ports: ['9:9']}}}", applyStdin, 0, "app old-a: create")
	a.expect("{name: old, services: {b: {image: app, ports: ['9:9']}}}", applyStdin, 1, "remove that app first")
	a.expect(shopProject(""), applyStdin, 0, "app shop-web: create")
	plain := a.argon("", "get", "app", "shop-web", "-o", "yaml")
	for _, keys := range []string{
		"environment: {A: b}, user: www, command: a b, labels: {a: b}",
		"healthcheck: {test: a}, cpus: 0.5, mem_limit: 100m, stop_grace_period: 1m",
		"ports: ['127.0.0.1:8080-8081:80-81'], networks: {default: {aliases: [WWW]}}",
		"configs: [{source: motd, mode: 0400, uid: '7'}], tmpfs: '/t/:size=1m,mode=700'",
		"ulimits: {memlock: -1}, sysctls: {net.core.somaxconn: 9}, cap_drop: [all], stop_signal: INT, extra_hosts: ['a=::1']",
		"depends_on: [db], deploy: {mode: global}",
		"volumes: [/cache]",
		"scale: 0",
	} {
		a.expect(shopProject(keys), applyStdin, 0, "app shop-web: change")
		a.expect(shopProject(keys), applyStdin, 0, "nothing to change")
		a.expect(shopProject(""), applyStdin, 0, "app shop-web: change")
		if got := a.argon("", "get", "app", "shop-web", "-o", "yaml"); got != plain {
			t.Errorf("after the removal of %s:\n%s\nwant:\n%s", keys, got, plain)
		}
	}
}

func TestComposeMistakesCreateNothing(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.must(a.applyTwice("{kind: app, name: shop-taken, spec: {template: {ports: [{clusterPort: 99, guestPort: 1}], container: {imageId: app}}}}"))
	a.must(a.applyTwice("{kind: route, name: a.example.com, spec: {host: a.example.com, app: shop-taken, port: 1}}"))
	before := a.argon("", "get", "all")
	for text, want := range map[string]string{
		shopProject("x-argon: {routes: [{host: a.example.com, port: 80}]}"):     "remove that route",
		shopProject("volumes: [old:/old]"):                                      "declared as external, but does not exist",
		shopProject("") + "  taken: {image: app}":                               "in use outside the Compose project",
		shopProject("sysctls: {vm.swappiness: 1}"):                              "vm.swappiness",
		shopProject("mem_limit: 1m"):                                            "invalid instance memory",
		shopProject("ports: ['99:1']"):                                          "shop-taken",
		shopProject("ports: ['98:1']") + "  www: {image: app, ports: ['98:1']}": "98",
	} {
		a.expect(text, applyStdin, 1, want)
		if got := a.argon("", "get", "all"); got != before {
			t.Fatalf("%s\nleft these resources:\n%s", text, got)
		}
	}
}

func TestFailedApplyNamesChangedRoutes(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect(shopProject("x-argon: {routes: [{host: a.example.com, port: 80}]}"), applyStdin, 0, "create")
	a.expect(shopProject("x-argon: {routes: [{host: a.example.com, port: 81}]}"), "apply -f - --timeout 1ms", 1, "to return to port 80")
}

func TestComposeKeepsData(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	project := shopProject("configs: [motd], depends_on: [db]")
	a.expect(project, applyStdin, 0, "secret shop-motd-config: create")
	a.expect(strings.Replace(project, "hunter2", "other", 1), "diff -f -", 1, "value (redacted) → (redacted)")
	a.expect(shopProject("volumes: [data:/data]"), applyStdin, 1, "the data is in volume shop-data")

	a.argon("", "app", "stop", "shop-web", "--no-wait")
	a.expect(project, applyStdin, 0, "spec.stopped true → false")
	a.expect(project+"  spare: {image: app, scale: 0}", applyStdin, 0, "nothing to change")

	changed := strings.Replace(project, "hunter2", "other", 1)
	a.expect(changed, applyStdin, 0, "secret shop-motd-config: change")
	web := proto.CloneOf(catalog.Named(&a.state().Apps, "shop-web"))
	web.Spec.Template.Container.Secrets[0].Version = 1 // as after an automatic rollback
	a.must(a.parts.Store.Txn().Put(web).Commit(t.Context()))
	a.expect(changed, applyStdin, 0, "version of secret shop-motd-config 1 → 2")
	a.expect(changed, applyStdin, 0, "nothing to change")

	const smaller = "{name: shop, services: {web: {image: app}}}"
	a.expect(smaller, "diff -f -", 1, "app shop-db is no longer part of the Compose project")
	a.expect(smaller, "diff -f - --prune", 1, "app shop-db: remove\nsecret shop-motd-config: remove\n")
	a.expect(project, "delete -f - --dry-run", 0, "app shop-web: remove\napp shop-db: remove\nsecret shop-motd-config: remove\nnetwork shop-default: remove\n")
	a.expect(project, "delete -f - --volumes", 1, "not confirmed")
	a.expect(project, "delete -f - --name other", 0, "nothing to remove")
	a.expect("{kind: secret, name: shop-motd-config}", "delete -f -", 0, "nothing to remove")
	a.expect("{kind: volume, name: data}", "delete -f -", 0, "volume data is kept, because it holds data")
	a.expect("{kind: volume, name: data, external: true}", "delete -f - --volumes --yes", 0, "nothing to remove")
}

func TestComposeDeleteKeepsExternalResources(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect(shopProject("configs: [motd]"), applyStdin, 0, "volume shop-data: create")
	const project = `
name: shop
services: {web: {image: app}}
volumes: {data: {external: true, name: shop_data}, absent: {external: true}}
networks: {default: {external: true, name: shop_default}}
configs: {motd: {external: true, name: shop-motd-config}}`
	if got := a.argon(project, "delete", "-f", "-", "--volumes", "--dry-run"); got != "app shop-db: remove\napp shop-web: remove\n" {
		t.Errorf("want only the apps to be removed, got:\n%s", got)
	}
}

// No controller runs, so a command that waits for the update times out.
func TestSecretChangeAwaitsUpdates(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect(shopProject("configs: [motd]"), applyStdin, 0, "app shop-web: create")
	a.expect("a", "secret set shop-motd-config --no-wait", 0, "shop-web")
	const timedOut = "app shop-web: 0 of 1 instances running"
	a.expect("b", "secret set shop-motd-config --timeout 1ns", 1, timedOut)
	a.expect("{kind: secret, name: shop-motd-config, value: abcd}", "apply -f - --timeout 1ns", 1, timedOut)
}

func TestComposeHandsOverPortsAndVolumes(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const ports = "{name: p, services: {a: {image: app, ports: ['%d:9']}, b: {image: app, ports: ['%d:9']}}}"
	a.expect(fmt.Sprintf(ports, 8, 9), applyStdin, 0, "app p-a: create")
	a.expect(fmt.Sprintf(ports, 9, 9), applyStdin, 1, "already published")
	a.expect(fmt.Sprintf(ports, 9, 8), applyStdin, 0, "app p-a: change")
	a.expect(fmt.Sprintf(ports, 9, 8), applyStdin, 0, "nothing to change")
	a.expect("", "app rollback p-a --to 2 --no-wait", 1, "no such revision") // That revision had no port.

	const project = "{name: v, volumes: {data: {}}, services: {%s}}"
	const mounts = "image: app, volumes: [data:/a, data:/b]"
	a.expect(fmt.Sprintf(project, "web: {"+mounts+"}"), applyStdin, 0, "app v-web: create")
	web := catalog.Named(&a.state().Apps, "v-web")
	instance := &catalogv1.Machine{
		Meta: a.state().NewMeta("v-web-1"), Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{AppId: web.GetMeta().GetId(), Number: 1},
	}
	a.must(appplan.ApplySpec(a.state(), web, instance))
	a.must(a.parts.Store.Machines.Create(t.Context(), instance))

	renamed := fmt.Sprintf(project, "www: {"+mounts+"}")
	a.expect(renamed, applyStdin, 1, "no longer in the Compose file")
	a.expect(renamed, applyStdin+" --prune --dry-run", 0, "app v-web: remove")
	a.expect("", "firewall create guard --network v-default --to v-web-1 --deny", 0, "")
	a.expect(renamed, applyStdin+" --prune", 1, "guard depends on it")
	a.expect(renamed, "delete -f - --dry-run", 1, "guard depends on it")

	const awaits = ", depends_on: {init: {condition: service_completed_successfully}}"
	withJob := fmt.Sprintf(project, "init: {"+mounts+"}, web: {"+mounts+awaits+"}")
	a.expect(withJob, applyStdin, 0, "app v-init: create")
	a.expect(withJob, applyStdin, 0, "nothing to change")
}
