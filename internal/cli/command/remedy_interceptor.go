package command

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// RenderHint returns the text of a hint, followed by the commands for its remedies.
func RenderHint(h *argonv1.Hint) string {
	return h.GetText() + describeRemedies(h.GetRemedies())
}

// HintInterceptor is a client interceptor that replaces the text of each hint in a response with
// the result of [RenderHint], and removes the hint. Commands can then print any field as it is.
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

// renderHints applies the hints of m, and those of the enclosing messages, to the strings in m.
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
