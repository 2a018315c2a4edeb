package provider

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/api/schema/comments"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// The attributes that are not fields of a spec.
const (
	keyID             = "id"
	keyName           = "name"
	keyProject        = "project"
	keyProtection     = "deletion_protection"
	keySecretsVersion = "secrets_version"
	keyTimeouts       = "timeouts"
)

const (
	// defaultTimeout bounds a creation, an update or a deletion, including the wait for its effect.
	defaultTimeout = 20 * time.Minute
	// readTimeout bounds a refresh or a plan of one resource.
	readTimeout = 5 * time.Minute
)

// kind holds the attributes of one kind of resource.
type kind struct {
	*argonv1.Kind

	cluster    *cluster
	meta, spec attribute.List
	// source is the origin of an image, and is empty for other kinds.
	source attribute.List
	status *attribute.Attribute
}

func newKind(k *argonv1.Kind, c *cluster) *kind {
	return &kind{
		Kind: k, cluster: c, meta: attribute.Meta(k), spec: attribute.Spec(k), source: imageSource(k), status: attribute.Status(k),
	}
}

func (k *kind) typeName() string { return providerName + "_" + attribute.TypeName(k.Kind) }

func (k *kind) description() string { return comments.Of(proto.MessageName(schema.New(k.GetName()))) }

func (k *kind) inProject() bool {
	return k.GetWrite().GetScope() == argonv1.AccessScope_ACCESS_SCOPE_PROJECT
}

func (k *kind) inputs() attribute.List { return slices.Concat(k.meta, k.spec, k.source) }

// merged returns the union of the objects that f returns for the parts of a resource.
func (k *kind) merged(r schema.Object, f func(attribute.List, protoreflect.Message) attribute.Object) attribute.Object {
	object := f(k.meta, r.GetMeta().ProtoReflect())
	maps.Copy(object, f(k.spec, schema.Spec(r).ProtoReflect()))
	maps.Copy(object, f(k.source, new(argonv1.ImportImageRequest_Header).ProtoReflect()))
	maps.Copy(object, attribute.Encode(attribute.List{k.status}, r.ProtoReflect()))
	object[keyID] = r.GetMeta().GetId()
	return object
}

// empty returns a resource whose meta and spec can be written.
func (k *kind) empty() schema.Object {
	r := schema.New(k.GetName())
	return schema.Fill(r, nil, schema.Spec(r))
}

// operation is one call of Terraform on one resource.
type operation struct {
	*kind
	api
	attribute.Codec

	diagnostics *diag.Diagnostics
}

// run calls f with a deadline, and reports its error. values is a configuration, a plan or a state of the resource.
func (k *kind) run(
	ctx context.Context, verb string, values attribute.Object, diagnostics *diag.Diagnostics, f func(context.Context, operation) error,
) {
	what := verb + " " + schema.Noun(k.GetName()) + " " + text(values, keyName)
	timeout, err := timeoutOf(values, verb)
	if report(diagnostics, what, err) {
		return
	}
	a, err := k.cluster.in(text(values, keyProject))
	if report(diagnostics, what, err) {
		return
	}
	ctx, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err = f(ctx, operation{k, a, a.codec(ctx, cancel), diagnostics})
	if cause := context.Cause(ctx); !errors.Is(cause, ctx.Err()) {
		err = cause // See api.codec.
	}
	report(diagnostics, what, err)
}

func timeoutOf(values attribute.Object, verb string) (time.Duration, error) {
	timeouts, _ := values[keyTimeouts].(attribute.Object)
	switch {
	case text(timeouts, verb) != "":
		return time.ParseDuration(text(timeouts, verb))
	case verb == "read" || verb == "plan":
		return readTimeout, nil
	}
	return defaultTimeout, nil
}

// current returns the resource that a state describes, or nil if it no longer exists.
func (o operation) current(ctx context.Context, state attribute.Object) (schema.Object, error) {
	return o.find(ctx, o.GetName(), text(state, keyID), text(state, keyName))
}

// refreshed is like current, but returns the successor of a volume that a restore has replaced.
func (o operation) refreshed(ctx context.Context, state attribute.Object) (schema.Object, error) {
	r, err := o.current(ctx, state)
	if r == nil || r.GetMeta().GetLabels()[schema.BackupLabel] != schema.Replaced {
		return r, err
	}
	successor, err := o.get(ctx, o.GetName(), text(state, keyName))
	if successor == nil || successor.GetMeta().GetId() == r.GetMeta().GetId() {
		return r, err
	}
	o.warn(successor, "A restore has replaced its data. Terraform no longer manages the former volume, "+r.GetMeta().GetName()+".")
	return successor, nil
}

func (o operation) warn(r schema.Object, warnings ...string) {
	for _, w := range warnings {
		o.diagnostics.AddWarning("Warning about "+schema.Noun(o.GetName())+" "+r.GetMeta().GetName(), w)
	}
}

// report adds an error to the diagnostics, and reports whether there was one.
func report(diagnostics *diag.Diagnostics, what string, err error) bool {
	if err != nil {
		diagnostics.AddError("Cannot "+what, err.Error())
	}
	return err != nil
}

// objectOf returns nil for a null object.
func objectOf(v tftypes.Value) attribute.Object {
	object, _ := attribute.FromTerraform(v).(attribute.Object)
	return object
}

// text returns "" for an attribute that is null or unknown.
func text(o attribute.Object, name string) string {
	s, _ := o[name].(string)
	return s
}

// carry copies attributes, including their absence.
func carry(to, from attribute.Object, names ...string) {
	for _, name := range names {
		if delete(to, name); from[name] != nil {
			to[name] = from[name]
		}
	}
}
