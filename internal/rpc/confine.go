package rpc

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file limits a confined server to the objects assigned to it (docs/decisions/0053 and 0067).
// A compromised server can claim to forward a call for any user, so the calls that it forwards
// have no more rights than its own.

// checkServer decides whether the server that makes or forwards a call may do so.
func checkServer(st *catalog.State, c Caller, perm *argonv1.Permission) error {
	from := c.server()
	if !stillKnown(st, *from) {
		return errRemovedServer(from.ID)
	}
	s := st.Servers.Get(from.ID)
	if !record.Confined(s) || perm.GetAudience() == argonv1.Audience_AUDIENCE_ANYONE {
		return nil
	}
	allowed := perm.GetConfined() == argonv1.ConfinedAccess_CONFINED_ACCESS_FILTERED || perm.GetConfined() == argonv1.ConfinedAccess_CONFINED_ACCESS_ASSIGNED
	if allowed && (c.By == nil || perm.GetVerb() == argonv1.Verb_VERB_READ) {
		return nil
	}
	return failure(reasonNotAllowed, "server %s never votes, so it can only show its own machines and volumes: run the command on %s", s.GetMeta().GetName(), votersNamed(st))
}

func errRemovedServer(id string) error {
	return failure(reasonNotAllowed, "%s is not part of this cluster any more", resource{"server", id})
}

// votersNamed are the voters, as in "s1, s2 or s3".
func votersNamed(st *catalog.State) string {
	var names []string
	for _, s := range st.Voters() {
		names = append(names, s.GetMeta().GetName())
	}
	slices.Sort(names)
	return english.WordSeries(names, "or")
}

// scope is the set of objects that a caller may see.
type scope struct {
	st *catalog.State
	// confinedTo is the ID of the confined server that made or forwarded the call. It is empty
	// for a caller that may see everything.
	confinedTo string
}

// scopeOf returns the caller's scope. A server that was removed during the call counts as confined.
func scopeOf(ctx context.Context, st *catalog.State) scope {
	if from := callerOf(ctx).server(); from != nil {
		if s := st.Servers.Get(from.ID); s == nil || record.Confined(s) {
			return scope{st, from.ID}
		}
	}
	return scope{st: st}
}

func (s scope) confined() bool { return s.confinedTo != "" }

// hasMachine reports whether the machine is placed on the server or is migrating to it.
func (s scope) hasMachine(m *argonv1.Machine) bool {
	a := m.GetAssignment()
	return !s.confined() || a.GetServerId() == s.confinedTo || a.GetMigration().GetToServerId() == s.confinedTo
}

// hasVolume reports whether the server has the volume attached or stores a replica of it.
func (s scope) hasVolume(v *argonv1.Volume) bool { return !s.confined() || isOn(v, s.confinedTo) }

// hasImage reports whether the server is to store a copy of the image, or needs it for a container.
func (s scope) hasImage(i *argonv1.Image) bool {
	if !s.confined() || slices.ContainsFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool { return c.GetServerId() == s.confinedTo }) {
		return true
	}
	machines := slices.AppendSeq(slices.Collect(s.st.MachinesOn(s.confinedTo)), s.st.MachinesLastOn(s.confinedTo))
	return i != nil && slices.ContainsFunc(machines, func(m *argonv1.Machine) bool {
		return m.GetSpec().GetContainer().GetImageId() == i.GetMeta().GetId()
	})
}

// objectRef identifies a record by its name or by its ID.
type objectRef struct {
	kind, key string
	isName    bool
}

// objectOf returns the object that a request is about, as its permission declares.
func objectOf(perm *argonv1.Permission, request any) objectRef {
	ref := objectRef{kind: perm.GetResource(), isName: perm.GetNameField() != ""}
	if m, ok := request.(proto.Message); ok {
		fields := m.ProtoReflect().Descriptor().Fields()
		if f := fields.ByName(protoreflect.Name(perm.GetNameField() + perm.GetIdField())); f != nil {
			ref.key = m.ProtoReflect().Get(f).String()
		}
	}
	return ref
}

func lookUp[T any](records *catalog.Records[T], ref objectRef) T {
	if ref.isName {
		return catalog.Named(records, ref.key)
	}
	return records.Get(ref.key)
}

// has reports whether an object is in the scope.
func (s scope) has(ref objectRef) bool {
	switch ref.kind {
	case "machine":
		return s.hasMachine(lookUp(&s.st.Machines, ref))
	case "volume":
		return s.hasVolume(lookUp(&s.st.Volumes, ref))
	case "image":
		return s.hasImage(lookUp(&s.st.Images, ref))
	}
	return !s.confined()
}

// authorizeObject rejects a confined server's request for an object that is not assigned to it.
// The error is the same whether or not the object exists.
func (a *API) authorizeObject(ctx context.Context, procedure string, request any) error {
	perm := permissionOf(procedure)
	if perm.GetConfined() != argonv1.ConfinedAccess_CONFINED_ACCESS_ASSIGNED || callerOf(ctx).server() == nil {
		return nil
	}
	p, err := a.parts()
	if err != nil {
		return err
	}
	ref := objectOf(perm, request)
	if scopeOf(ctx, p.View.State()).has(ref) {
		return nil
	}
	st, err := p.fresh(ctx) // the assignment may be newer than the view
	if err != nil {
		return err
	}
	s := scopeOf(ctx, st)
	switch {
	case s.has(ref):
		return nil
	case st.Of != "" && procedure == argonv1connect.ImageServiceFetchImageProcedure:
		// This server's part of the catalog does not include the caller's containers.
		voter := argonv1connect.NewImageServiceClient(&http.Client{Transport: anyVoter{p}}, "https://voter")
		_, err := voter.CheckImageAccess(ctx, connect.NewRequest(&argonv1.CheckImageAccessRequest{Id: ref.key, ServerId: s.confinedTo}))
		return err
	}
	return s.errNotAssigned(ref)
}

func (s scope) errNotAssigned(ref objectRef) error {
	return failure(reasonNotAllowed, "%s %.130q is not assigned to server %s, which never votes: run the command on %s",
		ref.kind, ref.key, serverName(s.st, s.confinedTo), votersNamed(s.st))
}

// CheckImageAccess tells a server that stores an image whether a confined server may fetch it.
func (s imageService) CheckImageAccess(ctx context.Context, req *connect.Request[argonv1.CheckImageAccessRequest]) (*connect.Response[argonv1.CheckImageAccessResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	if req.Msg.GetServerId() == "" {
		return nil, invalid("check image access: server_id is required")
	}
	fetcher, ref := scope{st, req.Msg.GetServerId()}, objectRef{kind: "image", key: req.Msg.GetId()}
	if !fetcher.has(ref) {
		return nil, fetcher.errNotAssigned(ref)
	}
	return answer(&argonv1.CheckImageAccessResponse{}, nil)
}

// redactServers removes the fields that describe the workloads and volumes of other servers.
func (s scope) redactServers(servers ...*argonv1.ServerView) {
	for _, v := range servers {
		if s.confined() && v.GetServer().GetMeta().GetId() != s.confinedTo {
			v.Draining, v.RemovalRisks, v.ShutdownRisks, v.Usage = nil, nil, nil, nil
		}
	}
}

// redactStatus removes the text that can name any object. Warnings are replaced with their number.
func (s scope) redactStatus(res *argonv1.StatusResponse) {
	if !s.confined() {
		return
	}
	s.redactServers(res.GetServers()...)
	res.CaRotationBlockers = nil
	if res.GetSurvivability().GetLimit() == argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_REPLICAS {
		res.Survivability.Detail = "limited by the replicas of a volume or an image"
	}
	if n := len(res.GetWarnings()); n > 0 {
		res.Warnings = []string{fmt.Sprintf("%s hidden on a server that never votes: run `argon status` on %s", english.Plural(n, "warning is", "warnings are"), votersNamed(s.st))}
	}
}
