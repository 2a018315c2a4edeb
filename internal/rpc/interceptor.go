package rpc

import (
	"context"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
)

// interceptor authorizes, checks and audits each call, and maps each error to its Connect code.
type interceptor struct {
	api *API
	// member is set if the handlers have a resource.Env.
	member bool
}

// admit returns an error unless the caller may call a procedure, and the handlers can serve it.
func (i interceptor) admit(ctx context.Context, procedure string) error {
	if err := i.api.authorize(ctx, procedure); err != nil {
		return err
	}
	if !i.member && needsMembership(procedure) {
		return resource.NotMember(i.api.local)
	}
	return nil
}

func (i interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (res connect.AnyResponse, err error) {
		ctx = resource.WithEffects(ctx)
		c := i.api.begin(ctx, req.Spec().Procedure, req.Any())
		if err = i.admit(ctx, c.procedure); err == nil {
			err = i.api.authorizeRequest(ctx, c.procedure, c.request)
		}
		if err == nil {
			err = checkRequest(ctx, req.Peer(), c.request)
		}
		budget := &callBudget{api: i.api, payer: c.payer}
		defer budget.release()
		if err == nil {
			err = budget.reserveRequest(ctx, c)
		}
		if err == nil {
			ctx = pinRequest(resource.WithBudget(ctx, budget), c.request)
			err = panics.Catch(func() (err error) {
				res, err = next(ctx, req)
				return err
			})
		}
		if err == nil {
			err = i.api.reserveResponse(ctx, c, res.Any())
		}
		if c.err = err; err == nil {
			c.response = res.Any()
			i.api.awaitRevocation(ctx, c.procedure)
		}
		if i.api.audit(ctx, c); err != nil {
			failure := i.api.asConnect(ctx, c.procedure, err)
			writePins(ctx, failure.Meta())
			return nil, failure
		}
		writePins(ctx, res.Header())
		return res, nil
	}
}

func (i interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (i interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		ctx = resource.WithEffects(ctx)
		c := i.api.begin(ctx, conn.Spec().Procedure, nil)
		if c.err = i.admit(ctx, c.procedure); c.err == nil {
			budget := &callBudget{api: i.api, payer: c.payer}
			defer budget.release()
			checked := &checkedStream{conn, ctx, func(first any) error {
				c.request = first
				if err := i.api.authorizeRequest(ctx, c.procedure, first); err != nil {
					return err
				}
				i.api.audit(ctx, c.opening())
				return budget.reserveRequest(ctx, c)
			}}
			ctx := resource.WithBudget(ctx, budget)
			c.err = panics.Catch(func() error { return next(ctx, i.api.meterWatch(c, checked)) })
		} else if c.user != "" {
			c.request = firstRequest(conn) // The audit entry names the object of the denied call.
		}
		if i.api.audit(ctx, c); c.err != nil {
			return i.api.asConnect(ctx, c.procedure, c.err)
		}
		return nil
	}
}

// firstRequest reads the first message of a stream, or returns nil.
func firstRequest(conn connect.StreamingHandlerConn) any {
	request := dynamicpb.NewMessage(methodOf(conn.Spec().Procedure).Input())
	if conn.Receive(request) != nil {
		return nil
	}
	return request
}

// callOnBehalf implements apply.CallFunc.
func (a *API) callOnBehalf(ctx context.Context, request proto.Message, run func(context.Context) (any, error)) error {
	ctx = resource.WithEffects(ctx)
	c := a.begin(ctx, procedureFor(request), request)
	if !takesProject(permissionOf(c.procedure)) {
		ctx = resource.WithProject(ctx, "")
	}
	if c.err = a.authorize(ctx, c.procedure); c.err == nil {
		c.err = a.authorizeRequest(ctx, c.procedure, request)
	}
	if c.err == nil {
		_, c.err = taskInterceptor{a}.unary(ctx, c.procedure, request, func(ctx context.Context) (_ any, err error) {
			c.response, err = run(ctx)
			return c.response, err
		})
	}
	a.audit(ctx, c)
	return c.err
}

// procedureFor returns the RPC that takes a request. By convention, the request is named after the
// RPC, and its file defines one service.
func procedureFor(request proto.Message) string {
	d := request.ProtoReflect().Descriptor()
	return fmt.Sprintf("/%s/%s", d.ParentFile().Services().Get(0).FullName(), strings.TrimSuffix(string(d.Name()), "Request"))
}

// checkedStream authorizes and audits a streaming call when its first message arrives, because that
// message names the object that the call acts on. It passes every message to checkRequest.
type checkedStream struct {
	connect.StreamingHandlerConn
	ctx   context.Context
	check func(first any) error // nil after it has succeeded
}

// Receive implements connect.StreamingHandlerConn.
func (s *checkedStream) Receive(m any) error {
	if err := s.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	if s.check != nil {
		if err := s.check(m); err != nil {
			return err
		}
		s.check = nil
	}
	return checkRequest(s.ctx, s.Peer(), m)
}

// checkRequest rejects a client's request if a part of it is too large or would be ignored. Servers are
// exempt, because a newer server sends unknown fields during a rolling upgrade.
func checkRequest(ctx context.Context, from connect.Peer, request any) error {
	switch request.(type) {
	case *argonv1.AdmitRequest, *argonv1.RenewCertificateRequest: // The server may have no valid certificate.
		return nil
	}
	if resource.CallerFrom(ctx).Kind == resource.Server {
		return nil
	}
	if len(from.Query) > 0 {
		return resource.Invalidf("invalid request: query parameters are not supported")
	}
	if err := fieldlimit.Check(request.(proto.Message)); err != nil {
		return resource.Invalidf("invalid request: %w", err)
	}
	return nil
}
