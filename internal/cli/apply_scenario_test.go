package cli

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// Each scenario runs commands against one cluster. A step without arguments applies its input.
func TestApplyScenarios(t *testing.T) {
	type step struct {
		input, args, want string
		code              int
	}
	app := func(fields string) string {
		return "{kind: app, name: a, template: {container: {imageId: app}}, " + fields + "}"
	}
	machine := func(fields string) string { return "{kind: machine, name: m, stopped: true, " + fields + "}" }
	rules := func(first int) (text string) {
		for i := range 3 {
			text += fmt.Sprintf("---\n{kind: firewall, name: r%d, networkId: default, action: deny, priority: %d}\n", i, first+i)
		}
		return text
	}
	const getApp, unchanged, prune = "get app a -o yaml", "nothing to change", "apply -f - --no-wait --prune -l k=v --yes"
	for name, steps := range map[string][]step{
		"instances have one default": {
			{input: app("instances: 0")},
			{args: getApp, want: "instances: 0"},
			{input: app("replace: true"), want: "spec.instances 0 → 1"},
			{input: app("replace: true"), want: unchanged},
		},
		"an app stops and starts": {
			{input: app("stopped: true")},
			{input: app("instances: 2"), want: "app a stays stopped"},
			{args: "app show a -o json", want: "DESIRED_STATE_STOPPED"},
			{input: app("stopped: false")},
			{args: "app show a -o json", want: "DESIRED_STATE_RUNNING"},
		},
		"a mount keeps its own directory": {
			{input: app("volumes: [{name: v, path: /cache, subPath: cache}, {name: v, path: /data}]")},
			{input: app("volumes: [{name: v, path: /data}]")},
			{input: app("volumes: [{name: v, path: /data, subPath: ''}]"), want: unchanged},
		},
		"a rollback keeps the replica count": {
			{input: app("volumes: [{name: v, path: /a, replicas: 3}]")},
			{input: app("volumes: [{name: v, path: /b, replicas: 1}]")},
			{args: "app rollback a --no-wait"},
			{input: app("volumes: [{name: v, path: /a, replicas: 1}]"), want: unchanged},
		},
		"a quota of zero is a limit": {
			{input: "{kind: project, name: p, quota: {cpus: 2}}"},
			{input: "{kind: project, name: p, quota: {storageBytes: 0}}", want: "storageBytes none → 0"},
			{input: "{kind: project, name: p, replace: true, quota: {cpus: 2}}", want: "→ none"},
		},
		"settings must fit an existing disk": {
			{input: "{kind: volume, name: v, sizeBytes: 8MiB, replicas: 1}"},
			{input: machine("volumeIds: [v], replicas: 2"), code: 1, want: "only to a new disk"},
			{input: machine("volumeIds: [v], storage: {store: missing}"), code: 1, want: "only to a new disk"},
		},
		"a boot disk is detached only on purpose": {
			{input: machine("diskBytes: 8MiB, bootUrl: 'http://192.0.2.1/b', model: {boot: network}")},
			{input: machine("volumeIds: [data]"), want: "[m] → [m, data]"},
			{input: machine("volumeIds: [data, m]")},
			{input: machine("volumeIds: [data]"), want: "[data, m] → [data]"},
			{input: machine("networks: []"), want: "keeps its networks"},
		},
		"an empty message is a change": {{input: app("instances: 1")}, {input: app("job: {}"), code: 1}},
		"a machine always has a NIC":   {{input: machine("image: debian, networks: []"), want: "gets the default networks"}},
		"one run detaches and prunes a disk": {
			{input: "{kind: volume, name: v, sizeBytes: 8MiB, labels: {k: v}}\n---\n" + machine("image: debian, volumeIds: [v]")},
			{input: machine("volumeIds: []"), args: prune + " --dry-run", want: "volume v: remove"},
		},
		"an export keeps secrets from pruning": {
			{input: "{kind: secret, name: s, value: x, labels: {k: v}}"},
			{args: "get all -l k=v -o yaml", want: "name: s\nexternal: true"},
			{args: "get all -l k!=v", code: 1, want: "negation"},
		},
		"a medium with a clone stays inserted": {
			{input: machine("image: debian, cd: cd")},
			{args: "snapshot create m-cd s"},
			{input: "{kind: volume, name: copy, snapshotVolume: m-cd, snapshot: s}"},
			{input: machine("cd: ''"), code: 1, want: "copy"},
		},
		"priorities shift": {{input: rules(1)}, {input: rules(2)}, {input: rules(2), want: unchanged}},
	} {
		t.Run(name, func(t *testing.T) {
			a := newApplyTester(t)
			for _, s := range steps {
				a.expect(s.input, cmp.Or(s.args, "apply -f - --no-wait"), s.code, s.want)
			}
		})
	}
}

// The document that created a resource must also describe it completely, whatever the cluster has filled in.
func TestReplaceKeepsDefaults(t *testing.T) {
	t.Parallel()
	for kind, documents := range baseDocuments {
		t.Run(kind, func(t *testing.T) {
			a := newApplyTester(t)
			fields, hasBraces := strings.CutPrefix(documents[0], "{")
			if !hasBraces {
				fields += "}"
			}
			a.must(a.applyTwice("{kind: " + kind + ", name: a, replace: true, " + fields))
		})
	}
}
