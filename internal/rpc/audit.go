package rpc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file writes the audit log. Requests and error messages may contain secrets, so an audit
// entry includes neither. It records only the name of the object that the request refers to, the
// reason code of a failure, a granted or revoked role, and the redacted result of a standard method.

// auditTimeout bounds how long a call waits for its audit entry to be written to the catalog. The
// wait is limited because some calls must work while the catalog is unavailable.
const auditTimeout = time.Second

// auditedCall describes an API call for the audit log.
type auditedCall struct {
	procedure string
	// user and credential are determined before the call runs, because the call may revoke them.
	user, credential string
	// payer is the user whose memory budget the call uses. It is empty for cluster admins, who have no limit, and for anonymous
	// callers and a server's own calls, which have other limits.
	payer             string
	request, response any
	err               error
	// open is set for the entry that marks the start of a stream.
	open bool
}

// begin describes a call that is about to run.
func (a *API) begin(ctx context.Context, procedure string, request any) auditedCall {
	c, caller, env := auditedCall{procedure: procedure, request: request}, resource.CallerFrom(ctx), a.local.Env()
	if caller.Kind == resource.Admin {
		c.credential = "admin socket"
	}
	if env == nil {
		return c
	}
	st := env.View.State()
	switch c.user = resource.UserOf(st, caller).GetMeta().GetName(); caller.Kind {
	case resource.Client, resource.Monitor:
		c.credential = "client " + caller.ID
	case resource.Bearer:
		c.credential = record.FormatEnum(st.Credentials.Get(caller.ID).GetType()) + " " + strings.ToLower(caller.ID)
	}
	if c.payer = caller.Payer; c.user != "" && !resource.IsClusterAdmin(ctx, env.CachedState(ctx)) {
		c.payer = c.user
	}
	return c
}

func (c auditedCall) opening() auditedCall {
	c.open = true
	return c
}

// audited reports whether the permitted calls of a procedure are recorded. Denials always are.
func audited(procedure string) bool {
	verb := permissionOf(procedure).GetVerb()
	return verb != argonv1.Verb_VERB_READ && verb != argonv1.Verb_VERB_READ_LOGS &&
		procedure != argonv1connect.TaskServiceWriteUploadProcedure
}

// result classifies the outcome of a call.
func (c auditedCall) result(ctx context.Context) (result argonv1.AuditResult, reason string) {
	switch {
	case c.open:
		return argonv1.AuditResult_AUDIT_RESULT_STARTED, ""
	case c.err == nil, ctx.Err() != nil && permissionOf(c.procedure).GetVerb() == argonv1.Verb_VERB_CONNECT:
		return argonv1.AuditResult_AUDIT_RESULT_SUCCEEDED, "" // Disconnecting is the normal end of a session.
	}
	code := resource.ReasonOf(ctx, c.err)
	switch code {
	case resource.ReasonNotAllowed, resource.ReasonNoCertificate, resource.ReasonBadCredential,
		resource.ReasonLoginFailed, resource.ReasonRateLimited:
		return argonv1.AuditResult_AUDIT_RESULT_DENIED, record.FormatEnum(code)
	}
	return argonv1.AuditResult_AUDIT_RESULT_FAILED, record.FormatEnum(code)
}

// entry returns the audit entry of a call, or nil if the call is not recorded.
func (c auditedCall) entry(ctx context.Context, st *catalog.State, serverID string) *argonv1.Event {
	caller, perm := resource.CallerFrom(ctx), permissionFor(c.procedure, c.request)
	result, reason := c.result(ctx)
	denied := result == argonv1.AuditResult_AUDIT_RESULT_DENIED
	login, isLogin := c.request.(*argonv1.LoginRequest)
	mutation, isMutation := c.request.(standard.Mutation)
	dryRun, effects := isMutation && mutation.GetValidateOnly(), resource.EffectsOf(ctx)
	session, _ := c.response.(*argonv1.LoginResponse)
	switch {
	case perm == nil, caller.Kind == resource.Server, session.GetPending():
		return nil
	case (dryRun || !audited(c.procedure)) && !denied && !effects.ComparedSecret.Load():
		return nil
	case isLogin: // An unknown user name is not recorded, because it is often a mistyped password.
		c.user = cmp.Or(session.GetUser().GetMeta(), catalog.Named(&st.Users, login.GetPassword().GetUser()).GetMeta()).GetName()
	case caller.Kind == resource.Anonymous && !denied:
		return nil
	}
	if abandoned := reason != "" && ctx.Err() != nil && effects.Committed.Load(); abandoned || session.GetTotpRequired() {
		result = argonv1.AuditResult_AUDIT_RESULT_STARTED
	}
	e := &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: record.AuditKind, ServerId: serverID, Reason: c.operation(perm),
		Message: "requested by " + c.actor(st, caller, serverID),
		Audit: &argonv1.AuditEntry{
			User: c.user, Credential: c.credential, SourceAddress: caller.Address, Resource: perm.GetResource(),
			Result: result, ErrorReason: reason, InProject: actsOnProject(perm) && caller.Kind != resource.Anonymous,
		},
	}
	if e.GetAudit().GetInProject() {
		e.Project = resource.ProjectFrom(ctx)
	}
	describeRequest(e, c.request)
	e.Audit.Details = cmp.Or(c.describeOutcome(effects, dryRun), e.GetAudit().GetDetails())
	if details := e.GetAudit().GetDetails(); details != "" {
		e.Message = details + ", " + e.GetMessage()
	}
	if reason != "" {
		e.Severity, e.Message = argonv1.Severity_SEVERITY_WARNING, e.GetMessage()+"; "+record.FormatEnum(result)
	}
	return e
}

// operation names the call. The name of a standard method includes the kind, as in "CreateDevicePool".
func (c auditedCall) operation(perm *argonv1.Permission) string {
	name := path.Base(c.procedure)
	if !perm.GetPerKind() || schema.Kind(perm.GetResource()) == nil {
		return name
	}
	verb, _, _ := strings.Cut(name, "Resource")
	return verb + string(proto.MessageName(schema.New(perm.GetResource())).Name())
}

func (c auditedCall) actor(st *catalog.State, caller resource.Caller, serverID string) string {
	switch {
	case c.user != "":
		return "user " + c.user
	case caller.Kind == resource.Admin:
		return resource.CallerName(st, serverID, caller)
	}
	return cmp.Or(c.credential, "an unknown user")
}

func describeRequest(e *argonv1.Event, request any) {
	if m, ok := request.(proto.Message); ok {
		e.SubjectName = subjectOf(m.ProtoReflect())
	}
	if req, ok := request.(access.RoleRequest); ok {
		b := req.GetBinding()
		if e.Audit.InProject = resource.CheckName(catalog.KindProject, b.GetProject()) == nil; e.Audit.InProject {
			e.Project = record.ProjectKey(b.GetProject())
		}
		e.Audit.Details = authz.Describe(b)
	}
}

// describeOutcome describes the changes of a call, or returns "".
func (c auditedCall) describeOutcome(effects *resource.Effects, dryRun bool) string {
	res, isWrite := c.response.(interface{ GetResource() *argonv1.Resource })
	switch {
	case effects.Replayed.Load():
		return "a retry without effect"
	case effects.ComparedSecret.Load() && (dryRun || !audited(c.procedure)):
		return "a dry run with a stored password"
	case c.err != nil && effects.Committed.Load():
		return "ended after a change was committed"
	case c.err != nil || !isWrite:
		return ""
	}
	r := schema.Unwrap(res.GetResource())
	text := describeResult(r)
	update, _ := c.request.(*argonv1.UpdateResourceRequest)
	if paths := update.GetUpdateMask().GetPaths(); len(paths) > 0 { // The result omits cleared fields and secrets.
		text = fmt.Sprintf("set %.200s; %s", strings.Join(paths, ","), text)
	}
	if _, old := schema.Subject(c.request); old != r.GetMeta().GetName() {
		text = "renamed to " + r.GetMeta().GetName() + "; " + text
	}
	return text
}

// describeResult formats the settings that a standard method has written. The request would be misleading, because
// its mask may exclude some of its fields.
func describeResult(r schema.Object) string {
	is := r.GetMeta() // The generation shows whether a secret has changed.
	meta := &argonv1.Meta{DeletionProtection: is.GetDeletionProtection(), Generation: is.GetGeneration()}
	settings := schema.Fill(schema.New(schema.KindOf(r)), meta, schema.Spec(r))
	text := "now " + abridgedJSON(redact.Message(settings))
	if len(is.GetLabels()) > 0 { // Firewall rules select by label. The limit is separate, so that labels cannot hide a spec.
		text += fmt.Sprintf(" %.500s", compactJSON(&argonv1.Meta{Labels: is.GetLabels()}))
	}
	return text
}

const maxAuditedSpec = 2000

// abridgedJSON formats a message in at most maxAuditedSpec characters. It shortens the longest values first, so that
// padding one field does not hide the others.
func abridgedJSON(m proto.Message) string {
	text := []byte(compactJSON(m))
	for limit := maxAuditedSpec / 2; limit > 0 && len(text) > maxAuditedSpec; limit /= 2 {
		text = abridge(text, limit)
	}
	return fmt.Sprintf("%.*s", maxAuditedSpec, text)
}

// abridge replaces each long list or string in a JSON value with a string that has its beginning.
func abridge(value json.RawMessage, limit int) json.RawMessage {
	var fields map[string]json.RawMessage
	if len(value) <= limit {
		return value
	} else if json.Unmarshal(value, &fields) != nil {
		value, _ = json.Marshal(fmt.Sprintf("%.*s…", limit, bytes.ReplaceAll(value, []byte(`"`), nil)))
		return value
	}
	for name, field := range fields {
		fields[name] = abridge(field, limit)
	}
	value, _ = json.Marshal(fields)
	return value
}

func compactJSON(m proto.Message) string {
	var text bytes.Buffer
	encoded, _ := protojson.Marshal(m) // The operation has accepted the message.
	_ = json.Compact(&text, encoded)
	return text.String()
}

// audit records a call in the catalog and in the server's log. The log gets the entry even if the
// catalog does not.
func (a *API) audit(ctx context.Context, c auditedCall) {
	env := a.local.Env()
	if env == nil || env.View.State() == nil {
		return
	}
	st := env.View.State()
	e := c.entry(ctx, st, env.EntryServer(ctx))
	if e == nil {
		return
	}
	ctx, cancel := env.View.WithTimeout(context.WithoutCancel(ctx), auditTimeout)
	defer cancel()
	// A compromised confined server could make enough calls to evict the older entries.
	store := !record.Confined(st.Servers.Get(e.GetServerId())) && a.limiter.Take(env.Now(), auditBuckets(ctx, st, e.GetAudit())...) == 0
	recorded := store && env.Store.Audit.Append(ctx, e) == nil
	c.user = e.GetAudit().GetUser() // A login has only now been attributed.
	a.log.Info("audit", "call", e.GetReason(), "project", e.GetProject(), "name", e.GetSubjectName(),
		"by", c.actor(st, resource.CallerFrom(ctx), e.GetServerId()),
		"from", e.GetAudit().GetSourceAddress(), "result", record.FormatEnum(e.GetAudit().GetResult()), "recorded", recorded)
}

// auditBuckets limits the entries about denied and failed calls, with which anybody could otherwise
// evict the rest of the audit log. All anonymous callers share one bucket.
func auditBuckets(ctx context.Context, st *catalog.State, e *argonv1.AuditEntry) []authn.Bucket {
	if e.GetErrorReason() == "" || resource.EffectsOf(ctx).Committed.Load() || resource.IsClusterAdmin(ctx, st) {
		return nil
	}
	key := "audit " + resource.UserOf(st, resource.CallerFrom(ctx)).GetMeta().GetId()
	return []authn.Bucket{{Key: key, Burst: 200, Interval: time.Minute}}
}

// subjectOf returns the escaped name of the object that a request refers to, or "" if there is
// none.
func subjectOf(request protoreflect.Message) string {
	if _, name := schema.Subject(request.Interface()); name != "" {
		return escapeName(name)
	}
	for _, name := range []protoreflect.Name{"name", "machine", "volume", "client", "server", "header", "start", "user", "group"} {
		switch f := request.Descriptor().Fields().ByName(name); {
		case f == nil || f.IsList() || f.IsMap() || !request.Has(f):
		case f.Kind() == protoreflect.MessageKind:
			return subjectOf(request.Get(f).Message())
		case f.Kind() == protoreflect.StringKind:
			return escapeName(request.Get(f).String())
		}
	}
	return ""
}

func escapeName(name string) string {
	quoted := fmt.Sprintf("%.130q", name)
	return quoted[1 : len(quoted)-1]
}
