package cli

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// No controller runs, so none of the apps has an instance.
func TestAppWithoutInstancesKeepsItsResources(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	for _, name := range []string{"rows", "part-2", "report", "log-2"} {
		a.argon("{kind: volume, sizeBytes: 64MiB, name: "+name+"}", "apply", "-f", "-")
	}
	const ip, mac = " --network back,ip=10.99.0.9", " --network back,mac=02:00:00:00:00:09"
	const run, machine = " --image app --no-wait", " --image debian --no-wait"
	for _, command := range []string{
		"network create back --subnet 10.99.0.0/24",
		"app run db --volume rows:/a --volume part-{instance}:/b --network back" + run,
		"app scale db 0 --no-wait",
		"app run cron --schedule @yearly --volume report:/a" + run,
		"app run ip --volume log-{instance}:/a" + ip + run,
		"app run mac" + mac + run,
		"app run dump --job --volume rows:/a" + run, // A job may share the volume.
	} {
		a.expect("", command, 0, "")
	}
	for _, tt := range [][2]string{
		{"app run other --volume rows:/a" + run, "belongs to app db"},
		{"app run other --volume part-2:/a" + run, "belongs to app db"},
		{"app run other" + ip + run, "app ip has the address"},
		{"app run other" + mac + run, "app mac has MAC address"},
		{"machine create vm" + ip + machine, "app ip has the address"},
		{"machine create vm" + mac + machine, "app mac has MAC address"},
		{"machine create vm --volume part-2" + machine, "used by app db"},
		{"machine create db-1" + machine, "instance of app db"},
		{"machine rename target db", "already exists"},
		{"volume rename part-2 other", "used by app db"},
		{"volume rm rows --yes", "used by app d"},
		{"volume rm part-2 --yes", "used by app db"},
		{"volume rm report --yes", "used by app cron"},
		{"volume rm log-2", "former instance of app ip"},
		{"network rm back", "is used by apps db, ip, mac"},
	} {
		a.expect("", tt[0], 1, tt[1])
	}

	app := catalog.Named(&a.state().Apps, "mac")
	a.must(a.parts.Store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "mac-1"}, Kind: record.KindContainer, Spec: app.GetSpec().GetTemplate(),
		InstanceOf: &argonv1.InstanceOf{AppId: app.GetMeta().GetId(), App: "mac", Number: 1},
	}))
	const rule = "{kind: firewall, name: guard, spec: {networkId: back, action: deny, to: [{machineId: mac-1}]}}"
	a.expect(rule, applyStdin, 0, "")
	a.expect("", "app update mac --remove-network back --network default --instances 0 --no-wait", 0, "")
	a.expect("", "firewall ls", 0, "mac-1")
}

func TestApplyAcceptsAuto(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.must(a.applyTwice("{kind: machine, name: vm, image: debian, spec: {onFailure: auto}}"))
	a.must(a.applyTwice(`{kind: app, name: www, spec: {onUpdateFailure: auto, updateOrder: auto,
  template: {onFailure: auto, container: {imageId: app}}}}`))
}
