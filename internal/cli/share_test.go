package cli

import (
	"context"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

// TestShareRefusals checks requests that the API must refuse.
func TestShareRefusals(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon(`{kind: app, name: web, spec: {template: {container: {imageId: app}, shares: [{name: files, path: /www}]}}}`, "apply", "-f", "-", "--no-wait")
	const web = `{kind: app, name: new, spec: {volumes: [{name: v, path: /v}], template: {container: {imageId: app}, shares: [%]}}}`
	for document, want := range map[string]string{
		`{kind: share, name: new, spec: {sizeBytes: 100MiB}}`:                                                       "too small",
		`{kind: share, name: new, spec: {store: local}}`:                                                            "unknown store",
		`{kind: share, name: new, spec: {store: big, replicas: 3}}`:                                                 "replica count applies only",
		`{kind: app, name: new, spec: {template: {container: {imageId: app, serverMount: {path: /x}}}}}`:            "only to the mounts",
		`{kind: share, name: web}`:                                                                                  "already exists",
		`{kind: share, name: new, snapshotShare: files}`:                                                            "both a source share and a snapshot",
		`{kind: share, name: files, spec: {sizeBytes: 320MiB}}`:                                                     "cannot shrink",
		`{kind: share, name: files, spec: {export: {allow: [{cidr: 10.0.0.1/8}]}}}`:                                 "host bits",
		`{kind: app, name: new, spec: {template: {container: {imageId: app, export: {}}}}}`:                         "applies only to shares",
		`{kind: app, name: web, spec: {template: {container: {export: {readOnly: true}}}}}`:                         "applies only to shares",
		`{kind: machine, name: target, spec: {shares: [{name: files, path: /home}]}}`:                               "only at the first boot",
		`{kind: machine, name: new, image: debian, spec: {networks: [{networkId: user}], shares: [{name: files}]}}`: "has no NIC there",
		strings.Replace(web, "%", `{name: files, path: /v}`, 1):                                                     "already in use",
		strings.Replace(web, "%", `{name: files, path: "/a b"}`, 1):                                                 "invalid mount path",
		strings.Replace(web, "%", `{name: files}`, 1):                                                               "invalid mount path",
	} {
		if err := a.applyTwice(document); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", document, err, want)
		}
	}

	for want, request := range map[string]func(context.Context) error{
		"is used by app web": func(ctx context.Context) error {
			_, err := a.client.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: "share", Name: "files", AcceptLoss: true})
			return err
		},
		`share "files" already exists`: func(ctx context.Context) error {
			_, err := a.client.Resources.CreateResource(ctx, client.CreateRequest(&argonv1.Machine{
				Meta: &argonv1.Meta{Name: "files"}, Spec: &argonv1.MachineSpec{Image: "debian"},
			}))
			return err
		},
		"files is a share": func(ctx context.Context) error {
			_, err := a.client.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: "app", Name: "files", Force: true})
			return err
		},
		"applies only to apps": func(ctx context.Context) error {
			_, err := client.Set[*argonv1.App](ctx, a.client, &client.Change{Name: "files", Fields: client.WholeSpec(), Spec: &argonv1.AppSpec{}})
			return err
		},
	} {
		if err := request(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
