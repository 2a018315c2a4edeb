package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/prototext"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// fakeResources holds the one resource of each kind that fakeAPI has.
var fakeResources = map[string]string{
	"network": `meta {name: "shop"} spec {overlay {subnets: "10.7.0.0/24" isolated: true}}
		status {interfaces: 1 members {machine: "web" addresses: "10.7.0.2" server: "s1"}}`,
	"firewall-rule": `meta {name: "db-only"}
		spec {network_id: "shop" priority: 10 action: FIREWALL_ACTION_ALLOW protocol: FIREWALL_PROTOCOL_TCP
			ports {first: 5432} ports {first: 80 last: 89}}
		status {from: "label:role=app" to: "db" machines: "db" inactive_reasons: "no machine has that label"}`,
	"floating-ip": `meta {name: "site"} spec {network_id: "office" ips: "192.0.2.50" to {machine_id: "web"}}
		status {problem: "machine web is not running"}`,
}

var fakeWarnings = []string{"rule x is inactive: no machine has that label"}

func (f *fakeAPI) GetResource(_ context.Context, req *argonv1.GetResourceRequest) (*argonv1.GetResourceResponse, error) {
	switch req.GetKind() {
	case "machine":
		return f.getMachine()
	case "volume":
		return f.getVolume(req)
	}
	r := schema.New(req.GetKind())
	err := prototext.Unmarshal([]byte(cmp.Or(fakeResources[req.GetKind()], "meta {}")), r)
	r.GetMeta().Name = cmp.Or(req.GetName(), r.GetMeta().GetName())
	return &argonv1.GetResourceResponse{Resource: schema.Wrap(r)}, err
}

func (f *fakeAPI) ListResources(ctx context.Context, req *argonv1.ListResourcesRequest) (*argonv1.ListResourcesResponse, error) {
	f.mu.Lock()
	f.listed = req
	f.mu.Unlock()
	if r := fakeWorkloadOrVolume(req.GetKind()); r != nil {
		return &argonv1.ListResourcesResponse{Resources: []*argonv1.Resource{r}}, nil
	}
	res, err := f.GetResource(ctx, &argonv1.GetResourceRequest{Kind: req.GetKind()})
	return &argonv1.ListResourcesResponse{Resources: []*argonv1.Resource{res.GetResource()}}, err
}

func (f *fakeAPI) CreateResource(_ context.Context, req *argonv1.CreateResourceRequest) (*argonv1.CreateResourceResponse, error) {
	if m := req.GetResource().GetMachine(); m != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.created = m
		pending := schema.Wrap(fakeMachine(argonv1.MachineState_MACHINE_STATE_PENDING))
		return &argonv1.CreateResourceResponse{Resource: pending, Warnings: []string{"only one server: one replica"}}, nil
	}
	f.note("%s", nameAndSpec(req.GetResource()))
	return &argonv1.CreateResourceResponse{Resource: req.GetResource(), Warnings: fakeWarnings}, nil
}

func (f *fakeAPI) UpdateResource(_ context.Context, req *argonv1.UpdateResourceRequest) (*argonv1.UpdateResourceResponse, error) {
	switch kind, name := schema.Subject(req); kind {
	case "machine":
		paths := strings.ReplaceAll(fmt.Sprint(req.GetUpdateMask().GetPaths()), "spec.", "")
		f.note("set %s: %v, %d MiB", name, paths, req.GetResource().GetMachine().GetSpec().GetMemoryBytes()>>20)
		return &argonv1.UpdateResourceResponse{Resource: fakeWorkloadOrVolume(kind)}, nil
	case "volume":
		f.note("resize %s %d", name, req.GetResource().GetVolume().GetSpec().GetSizeBytes())
		return &argonv1.UpdateResourceResponse{Resource: fakeWorkloadOrVolume(kind)}, nil
	}
	text := nameAndSpec(req.GetResource())
	if paths := req.GetUpdateMask().GetPaths(); paths != nil {
		text += " mask:" + strings.Join(slices.Sorted(slices.Values(paths)), ",")
	}
	if revision := schema.Unwrap(req.GetResource()).GetMeta().GetRevision(); revision != 0 {
		text += fmt.Sprint(" revision:", revision)
	}
	if req.GetNewName() != "" {
		text += " new_name:" + req.GetNewName()
	}
	f.note("%s", text)
	return &argonv1.UpdateResourceResponse{Resource: req.GetResource(), Warnings: fakeWarnings}, nil
}

func (f *fakeAPI) DeleteResource(_ context.Context, req *argonv1.DeleteResourceRequest) (*argonv1.DeleteResourceResponse, error) {
	if req.GetKind() == "volume" && req.GetName() == "db" {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New("volume db: in use by machine web:\nstop it first"))
	}
	f.note("rm %s", req.GetName())
	return &argonv1.DeleteResourceResponse{}, nil
}

func fakeWorkloadOrVolume(kind string) *argonv1.Resource {
	running := fakeMachine(argonv1.MachineState_MACHINE_STATE_RUNNING)
	return map[string]*argonv1.Resource{"machine": schema.Wrap(running), "volume": schema.Wrap(volume1)}[kind]
}

func nameAndSpec(wrapped *argonv1.Resource) string {
	r := schema.Unwrap(wrapped)
	return fmt.Sprintf("name:%q spec:{%s}", r.GetMeta().GetName(), inOneLine(schema.Spec(r).(fmt.Stringer)))
}
