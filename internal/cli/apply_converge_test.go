package cli

import (
	"fmt"
	"io"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	applycmd "github.com/argon-cluster/argon/internal/cli/apply"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// applyFixtures are the objects that the documents of these tests refer to.
const applyFixtures = `
{kind: network, name: default, spec: {overlay: {subnets: [10.7.0.0/16, "fd00:7::/64"]}}}
---
{kind: network, name: office, spec: {bridged: {bridge: br0}}}
---
{kind: volume, name: data, sizeBytes: 8MiB}
---
{kind: share, name: files, spec: {sizeBytes: 384MiB}}
---
{kind: machine, name: target, image: debian, labels: {key: value}}
`

// applyTester applies documents through the real API.
type applyTester struct {
	*apiServer
	repository string
	client     *client.Client
	// fixtures is the state of the catalog when it contains only the test fixtures.
	fixtures *catalog.State
}

// sampleRepository is a placeholder that applyTwice replaces with the directory of the backup target "nas".
const sampleRepository = "/REPOSITORY"

var sampleKey = repo.Key{1}.Encode()

func newApplyTester(t *testing.T) *applyTester {
	a := &applyTester{apiServer: startAPIServer(t)}
	a.argon(applyFixtures, "apply", "-f", "-", "--no-wait")
	a.argon("", "snapshot", "create", "data", "sample")
	a.argon("", "share", "snapshot", "files", "sample")
	var err error
	a.client, err = client.Dial(client.Options{Socket: client.SocketPath(a.dir)})
	a.must(err)
	t.Cleanup(a.client.Close)
	a.repository = t.TempDir()
	a.must(a.applyTwice("{kind: backup-target, name: nas, recoveryKey: " + sampleKey + ", spec: {url: " + sampleRepository + "}}"))
	a.fixtures = a.state()
	return a
}

// applyTwice applies a document, and fails the test unless a second apply would do nothing. It
// returns the error if the document is rejected.
func (a *applyTester) applyTwice(text string) error {
	text = strings.ReplaceAll(text, sampleRepository, a.repository)
	ctx, req := a.t.Context(), &argonv1.PlanApplyRequest{Files: manifest(text)}
	plan, err := a.client.Documents.PlanApply(ctx, req)
	if err != nil || len(plan.GetSteps()) == 0 {
		return err
	}
	sess := &session.Session{Out: io.Discard, Err: io.Discard}
	wait, noPruning := cliflag.Wait{NoWait: true}, func() error { return nil }
	if err := applycmd.Execute(ctx, sess, a.client, req.GetFiles(), plan, nil, wait, noPruning); err != nil {
		return err
	}
	if again, err := a.client.Documents.PlanApply(ctx, req); err != nil || len(again.GetSteps()) > 0 {
		a.t.Errorf("%s\nfirst apply: %v\nsecond apply: %v, error %v", text, plan.GetSteps(), again.GetSteps(), err)
	}
	return nil
}

func manifest(text string) []*argonv1.ManifestFile {
	return []*argonv1.ManifestFile{{Name: "test", Content: []byte(text)}}
}

// TestApplyConverges applies sequences of documents that change list fields, and checks the
// resulting records. TestApplyIsIdempotent misses these cases, because that test changes only one
// field at a time.
func TestApplyConverges(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const (
		machine = "{kind: machine, name: m, image: debian, "
		guest   = "{kind: machine, name: m, image: app-disk, spec: {container: {imageId: app-disk}}, "
		app     = "{kind: app, name: p, spec: {template: {container: {imageId: app}}, "
	)
	size := func(name string) func(*catalog.State) any {
		return func(st *catalog.State) any { return catalog.Named(&st.Volumes, name).GetSizeBytes() >> 20 }
	}
	ports := func(st *catalog.State) any {
		return workload.FormatPorts(catalog.Named(&st.Machines, "m").GetSpec().GetPorts())
	}
	for _, tt := range []struct {
		name      string
		documents []string
		get       func(*catalog.State) any
		want      string
	}{
		{"volume grows", []string{"{kind: volume, name: v, sizeBytes: 8MiB}", "{kind: volume, name: v, sizeBytes: 16MiB}"}, size("v"), "16"},
		{"machine's disk grows", []string{machine + "diskBytes: 8MiB}", machine + "diskBytes: 16MiB}", machine + "diskBytes: 8MiB}"}, size("m"), "16"},
		{
			"machine's volume grows",
			[]string{guest + "volumes: [{name: v, path: /v, sizeBytes: 8MiB}]}", guest + "volumes: [{name: v, path: /v, sizeBytes: 16MiB}]}"},
			size("v"), "16",
		},
		{
			"volume's labels change",
			[]string{"{kind: volume, name: v, sizeBytes: 8MiB, labels: {a: x, b: x}}", "{kind: volume, name: v, labels: {b: z}}"},
			func(st *catalog.State) any { return catalog.Named(&st.Volumes, "v").GetMeta().GetLabels() }, "map[b:z]",
		},
		{
			"port is added in front",
			[]string{machine + "spec: {ports: [{clusterPort: 2, guestPort: 2}]}}", machine + "spec: {ports: [{clusterPort: 1, guestPort: 1}, {clusterPort: 2, guestPort: 2}]}}"},
			func(st *catalog.State) any { return len(catalog.Named(&st.Machines, "m").GetSpec().GetPorts()) }, "2",
		},
		{
			"port does not inherit the protocol of another",
			[]string{machine + "spec: {ports: [{clusterPort: 53, guestPort: 53, udp: true}]}}", machine + "spec: {ports: [{clusterPort: 81, guestPort: 80}]}}"},
			ports, "81:80",
		},
		{
			"volumes are matched by name",
			[]string{app + "volumes: [{name: a, path: /a, readOnly: true}, {name: b, path: /b}]}}", app + "volumes: [{name: b, path: /b}, {name: a, path: /a}]}}"},
			func(st *catalog.State) any {
				v := catalog.Named(&st.Apps, "p").GetSpec().GetVolumes()
				return []any{v[0].GetName(), v[0].GetReadOnly(), v[1].GetName(), v[1].GetReadOnly()}
			}, "[b false a true]",
		},
	} {
		for _, text := range tt.documents {
			if err := a.applyTwice(text); err != nil {
				t.Fatalf("%s: %s: %v", tt.name, text, err)
			}
		}
		if got := fmt.Sprint(tt.get(a.state())); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
		a.reset(a.fixtures)
	}
}
