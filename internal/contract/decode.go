package contract

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A list element of two bytes can take more than a hundred once it is decoded, so MaxInputBytes
// alone does not bound the daemon's memory. Requests are therefore measured before they are decoded.
const (
	// maxElements limits the elements of all lists in a request. It is above the voters' limit on a
	// transaction's operations.
	maxElements = 1024
	// maxDepth limits nested messages, each of which takes stack space.
	maxDepth = 64
	// maxJSONCommas allows for the fields of each element.
	maxJSONCommas = 8 * maxElements
)

var errTooComplex = fmt.Errorf("request is too complex (limits: %d list elements, %d levels); split it", maxElements, maxDepth)

// boundedCodec is a gRPC codec that rejects requests beyond maxElements or maxDepth.
type boundedCodec struct{ encoding.CodecV2 }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("decode request: %T is not a protobuf message", v)
	}
	wire := data.Materialize()
	if elementsLeft(wire, m.ProtoReflect().Descriptor(), maxElements, maxDepth) < 0 {
		return errTooComplex
	}
	return proto.Unmarshal(wire, m)
}

// elementsLeft subtracts the list elements of an encoded message from left. The result is negative
// if there are too many, or if they are nested too deeply. Malformed input is left to the decoder.
func elementsLeft(wire []byte, message protoreflect.MessageDescriptor, left, depth int) int {
	if depth == 0 {
		return -1
	}
	for len(wire) > 0 && left >= 0 {
		number, kind, tagSize := protowire.ConsumeTag(wire)
		if tagSize < 0 {
			break
		}
		if kind == protowire.StartGroupType { // etcd has no groups, and skipping them is recursive
			return -1
		}
		size := protowire.ConsumeFieldValue(number, kind, wire[tagSize:])
		if size < 0 {
			break
		}
		field, value := message.Fields().ByNumber(number), wire[tagSize:tagSize+size]
		wire = wire[tagSize+size:]
		switch {
		case field == nil:
		case field.Message() != nil && kind == protowire.BytesType:
			if field.IsList() {
				left--
			}
			nested, _ := protowire.ConsumeBytes(value)
			left = elementsLeft(nested, field.Message(), left, depth-1)
		case field.IsList():
			left -= size // a packed element takes at least one byte
		}
	}
	return left
}

// boundedJSON applies similar limits to the gateway. Keys and values are in base64, so they
// contain neither braces nor commas.
type boundedJSON struct{ runtime.Marshaler }

func (m boundedJSON) NewDecoder(r io.Reader) runtime.Decoder {
	documents := json.NewDecoder(r)
	return runtime.DecoderFunc(func(v any) error {
		var text json.RawMessage
		if err := documents.Decode(&text); err != nil {
			return err
		}
		if bytes.Count(text, []byte("{")) > maxElements || bytes.Count(text, []byte(",")) > maxJSONCommas {
			return errTooComplex
		}
		return m.Unmarshal(text, v)
	})
}
