package command

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// RenderHint returns the warning text in h, followed by the CLI commands for the actions that the
// server suggests.
func RenderHint(h *argonv1.Hint) string {
	return h.GetText() + describeRemedies(h.GetRemedies())
}

// HintInterceptor is a client interceptor that appends suggested commands to the warnings in API
// responses. Each hint in a response identifies a string field and the actions to suggest. The
// interceptor replaces that string with the result of [RenderHint] and removes the hint. Commands
// can then print any field without further processing.
type HintInterceptor struct{}

// WrapUnary implements [connect.Interceptor].
func (HintInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		res, err := next(ctx, req)
		if err == nil {
			renderResponse(res.Any())
		}
		return res, err
	}
}

// WrapStreamingClient implements [connect.Interceptor].
func (HintInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return func(ctx context.Context, spec connect.Spec) connect.StreamingClientConn {
		return hintStream{next(ctx, spec)}
	}
}

// WrapStreamingHandler implements [connect.Interceptor].
func (HintInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return next
}

type hintStream struct{ connect.StreamingClientConn }

func (s hintStream) Receive(res any) error {
	err := s.StreamingClientConn.Receive(res)
	if err == nil {
		renderResponse(res)
	}
	return err
}

func renderResponse(res any) {
	if m, ok := res.(proto.Message); ok {
		renderHints(m.ProtoReflect(), nil)
	}
}

// renderHints appends suggested commands to each string field in m that matches a hint. It uses
// both the hints in m and the hints of the messages that enclose m.
func renderHints(m protoreflect.Message, enclosing []*argonv1.Hint) {
	hints := enclosing
	if own, ok := m.Interface().(interface{ GetHints() []*argonv1.Hint }); ok {
		hints = append(own.GetHints(), enclosing...)
		m.Clear(m.Descriptor().Fields().ByName("hints"))
	}
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsMap():
		case field.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, renderValue(v.List().Get(i), hints))
			}
		default:
			m.Set(field, renderValue(v, hints))
		}
		return true
	})
}

func renderValue(v protoreflect.Value, hints []*argonv1.Hint) protoreflect.Value {
	switch value := v.Interface().(type) {
	case protoreflect.Message:
		renderHints(value, hints)
	case string:
		for _, h := range hints {
			if h.GetText() == value {
				return protoreflect.ValueOfString(RenderHint(h))
			}
		}
	}
	return v
}
