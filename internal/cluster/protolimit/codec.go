package protolimit

import (
	"errors"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

// GRPCOption applies the limit on protobuf elements to all requests of a gRPC server. It replaces
// the server's codec.
func (limit Elements) GRPCOption() grpc.ServerOption {
	return grpc.ForceServerCodecV2(grpcCodec{encoding.GetCodecV2(grpcproto.Name), limit})
}

// ConnectOption applies the limit on protobuf elements to all requests of a Connect handler, in
// both binary and JSON encoding.
func (limit Elements) ConnectOption() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithCodec(binaryCodec{limit}),
		connect.WithCodec(jsonCodec{"json", limit}),
		connect.WithCodec(jsonCodec{"json; charset=utf-8", limit}),
	)
}

// ClientOption applies the limit on protobuf elements to all responses that a Connect client receives. It covers
// errors only if the client uses gRPC.
func (limit Elements) ClientOption() connect.ClientOption {
	return connect.WithCodec(binaryCodec{limit})
}

type grpcCodec struct {
	encoding.CodecV2
	limit Elements
}

func (c grpcCodec) Unmarshal(data mem.BufferSlice, v any) error {
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	return c.limit.Unmarshal(buf.ReadOnlyData(), v)
}

type binaryCodec struct{ Elements }

func (binaryCodec) Name() string { return "proto" }

func (binaryCodec) Marshal(v any) ([]byte, error) {
	m, err := asMessage(v)
	if err != nil {
		return nil, err
	}
	return proto.Marshal(m)
}

type jsonCodec struct {
	name  string
	limit Elements
}

func (c jsonCodec) Name() string { return c.name }

func (jsonCodec) Marshal(v any) ([]byte, error) {
	m, err := asMessage(v)
	if err != nil {
		return nil, err
	}
	return protojson.Marshal(m)
}

// Unmarshal rejects unknown fields and enum names, which Connect's own codec would discard.
func (c jsonCodec) Unmarshal(text []byte, v any) error {
	m, err := asMessage(v)
	if err != nil {
		return err
	}
	if err := c.limit.CheckJSON(text); err != nil {
		return err
	}
	if err := protojson.Unmarshal(text, m); err != nil {
		// The error quotes the input, and Connect returns it without calling an interceptor.
		return errors.New(fieldlimit.Truncate(err.Error()))
	}
	return nil
}
