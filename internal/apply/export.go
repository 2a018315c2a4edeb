package apply

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"go.yaml.in/yaml/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/bytesize"
	"github.com/argon-cluster/argon/internal/resource"
)

// ListDocuments exports one page of resources as documents.
func (c Service) ListDocuments(ctx context.Context, req *argonv1.ListDocumentsRequest) (*argonv1.ListDocumentsResponse, error) {
	switch {
	case req.GetKind() == "" && req.GetName() != "":
		return nil, resource.Invalidf("a resource name was given without its kind: specify the kind too")
	case schema.Kind(req.GetKind()).GetDocuments().GetUnsupported():
		return nil, resource.Errorf(resource.ReasonInvalid, "the kind %s has no documents", req.GetKind()).
			Suggest(resource.Remedy(resource.ActionList, req.GetKind(), ""))
	case req.GetKind() != "" && kindNamed(req.GetKind()) == nil:
		return nil, resource.Invalidf("unknown kind %.40q (want one of %s)", req.GetKind(), strings.Join(Kinds, ", "))
	case req.GetKind() != "":
		req.Kind = kindNamed(req.GetKind()).name()
	}
	if err := resource.CheckSelector(req.GetSelector()); err != nil {
		return nil, err
	}
	now, err := ReadState(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := now.checkRead(req.GetKind()); err != nil {
		return nil, err
	}
	if req.GetName() != "" && now.resources[object(req.GetKind(), req.GetName())] == nil {
		return nil, resource.NotFound(req.GetKind(), req.GetName())
	}
	page, next, err := resource.Page(ctx, req, now.listEntries, func(e listEntry) bool {
		if req.GetKind() != "" && req.GetKind() != e.kind.name() || req.GetKind() == "" && now.onlyOnRequest(e) {
			return false
		}
		listed := e.name == req.GetName() ||
			req.GetName() == "" && (e.kind.name() != catalog.KindVolume || !now.implied[e.name])
		return listed && resource.HasLabels(e.labels, req.GetSelector())
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.ListDocumentsResponse{NextPageToken: next}
	for _, e := range page {
		document, err := now.export(e.kind, e.name, req.GetKind() == "")
		if err != nil {
			return nil, err
		}
		res.Resources = append(res.Resources, &argonv1.Document{Kind: e.kind.name(), Name: e.name, Labels: e.labels, Document: document})
	}
	return res, nil
}

// WatchDocuments sends the unpaginated result of ListDocuments whenever it changes.
func (c Service) WatchDocuments(
	ctx context.Context, req *argonv1.WatchDocumentsRequest, stream resource.Sender[argonv1.WatchDocumentsResponse],
) error {
	query := &argonv1.ListDocumentsRequest{}
	proto.Merge(query, req.GetQuery())
	query.PageSize, query.PageToken = 0, ""
	return resource.WatchList(ctx, c.Env, c.Resources.Watches, func(*catalog.State) (*argonv1.WatchDocumentsResponse, error) {
		list, err := c.ListDocuments(ctx, query)
		return &argonv1.WatchDocumentsResponse{Resources: list.GetResources()}, err
	}, stream.Send)
}

// listEntry identifies a resource in a listing, before the resource has been converted to a YAML
// document.
type listEntry struct {
	kind   kind
	name   string
	labels map[string]string
}

// listEntries yields all resources, for pagination by [resource.Page]. They are ordered by kind, in
// dependency order, and then by name.
func (p *State) listEntries(string) iter.Seq2[string, listEntry] {
	return func(yield func(string, listEntry) bool) {
		for i, k := range kinds {
			for _, name := range p.namesOf(k.name()) {
				if !yield(fmt.Sprintf("%02d/%s", i, name), listEntry{k, name, p.resources[object(k.name(), name)].GetMeta().GetLabels()}) {
					return
				}
			}
		}
	}
}

// namesOf returns the sorted names of the resources of a kind.
func (p *State) namesOf(kind string) (names []string) {
	for key := range p.resources {
		if key.Kind == kind {
			names = append(names, key.Name)
		}
	}
	slices.Sort(names)
	return names
}

// export returns the YAML document of a resource. Among all kinds, a secret is external, because its value is missing.
func (p *State) export(k kind, name string, amongAll bool) (string, error) {
	fields := encodeDocument(p.resources[object(k.name(), name)])
	if amongAll && k.resource == catalog.KindSecret {
		fields = yaml.MapSlice{{Key: "name", Value: name}, {Key: keyExternal, Value: true}}
	}
	text, err := yaml.Marshal(append(yaml.MapSlice{{Key: "kind", Value: k.name()}}, fields...))
	if err != nil {
		return "", fmt.Errorf("export %s %s: %w", k.name(), name, err)
	}
	return string(text), nil
}

// exported reports whether a field belongs in an exported document. It returns false for
// credentials and for fields that only the cluster sets.
func exported(f protoreflect.FieldDescriptor) bool {
	return !schema.IsSecret(f) && !schema.IsOutputOnly(f)
}

// encodeMessage is the inverse of translateMessage. It omits unset fields.
func encodeMessage(m protoreflect.Message) yaml.MapSlice {
	out, fields := yaml.MapSlice{}, m.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); m.Has(f) && exported(f) {
			out = append(out, yaml.MapItem{Key: f.JSONName(), Value: encodeField(f, m.Get(f))})
		}
	}
	return out
}

func encodeField(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch {
	case f.IsMap():
		all := map[string]any{}
		for key, value := range v.Map().Range {
			all[key.String()] = encodeValue(f.MapValue(), value)
		}
		return all
	case f.IsList():
		all := make([]any, v.List().Len())
		for i := range all {
			all[i] = encodeValue(f, v.List().Get(i))
		}
		return all
	}
	return encodeValue(f, v)
}

func encodeValue(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch f.Kind() {
	case protoreflect.MessageKind:
		if d, ok := v.Message().Interface().(*durationpb.Duration); ok {
			return d.AsDuration().String()
		}
		return encodeMessage(v.Message())
	case protoreflect.EnumKind:
		if value := f.Enum().Values().ByNumber(v.Enum()); value != nil {
			return schema.EnumWord(value)
		}
	case protoreflect.BytesKind:
		return string(v.Bytes())
	case protoreflect.Uint64Kind:
		if size := bytesize.Format(v.Uint()); strings.Contains(string(f.Name()), "bytes") && bytesize.Unitless(size) == "" {
			return size
		}
	}
	return v.Interface()
}

// onlyOnRequest reports whether a resource is omitted from the list of all kinds in a project. The
// cluster-wide resources are listed with the default project, which itself is listed once it has
// settings. Secrets without labels are omitted, because no document can recreate them and no selector can prune them.
func (p *State) onlyOnRequest(e listEntry) bool {
	req, ok := p.resources[object(e.kind.name(), e.name)].(*argonv1.Project)
	if ok && e.name == record.DefaultProject && proto.Size(req.GetSpec()) == 0 {
		return true
	}
	return p.project != "" && e.kind.clusterWide() || e.kind.name() == catalog.KindSecret && len(e.labels) == 0
}
