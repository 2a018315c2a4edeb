package session

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
)

// AddAllProjectsFlag defines --all-projects on a command that lists objects.
func (s *Session) AddAllProjectsFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&s.allProjects, "all-projects", "A", false, "list all projects in which you have a role")
}

// acrossProjects makes each List RPC of a project continue with the next project after its last
// page. The caller sees page tokens that consist of a project, a space, and the server's token.
func acrossProjects(whoAmI func(context.Context) (*argonv1.WhoAmIResponse, error)) connect.UnaryInterceptorFunc {
	var cached atomic.Pointer[argonv1.WhoAmIResponse]
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			method := req.Spec().Schema.(protoreflect.MethodDescriptor)
			in, out := method.Input().Fields().ByName("page_token"), method.Output().Fields().ByName("next_page_token")
			perm := proto.GetExtension(method.Options(), argonv1.E_Permission).(*argonv1.Permission)
			if in == nil || schema.Permission(perm, req.Any()).GetScope() != argonv1.AccessScope_ACCESS_SCOPE_PROJECT {
				return next(ctx, req)
			}
			request := req.Any().(proto.Message).ProtoReflect()
			if cached.Load() == nil || !request.Has(in) { // Each listing reads the projects once.
				me, err := whoAmI(ctx)
				if err != nil {
					return nil, err
				}
				cached.Store(me)
			}
			me := cached.Load()
			project, token, _ := strings.Cut(request.Get(in).String(), " ")
			project = cmp.Or(project, projectAfter(me, ""))
			request.Set(in, protoreflect.ValueOfString(token))
			req.Header().Set(client.ProjectHeader, project)
			res, err := next(ctx, req)
			if err != nil {
				return nil, err
			}
			response := res.Any().(proto.Message).ProtoReflect()
			if token = response.Get(out).String(); token == "" {
				project = projectAfter(me, project)
			}
			response.Set(out, protoreflect.ValueOfString(strings.TrimSpace(project+" "+token)))
			return res, nil
		}
	}
}

// projectAfter returns the caller's next project in name order, or "" after the last.
func projectAfter(me *argonv1.WhoAmIResponse, name string) string {
	for _, b := range me.GetProjects() {
		if b.GetProject() > name {
			return b.GetProject()
		}
	}
	return ""
}
