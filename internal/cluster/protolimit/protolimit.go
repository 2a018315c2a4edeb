// Package protolimit refuses protobuf messages that would use too much memory once decoded. An empty
// message takes two bytes on the wire and hundreds in memory, so a limit on bytes is not enough.
//
// Limits on connections, concurrent requests and bytes belong in package peerlimit.
package protolimit

import (
	"bytes"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Elements is a limit on the nested messages and list elements of one request.
type Elements int

const (
	// Default is the limit at the API and etcd ports. It allows for the largest catalog transaction.
	Default Elements = 32768
	// maxDepth limits nesting, because each level takes stack space.
	maxDepth = 64
	// commasPerElement is the number of commas allowed per element in JSON input, to account for
	// the fields of each object.
	commasPerElement = 8
)

// Memory estimates the bytes of memory that input of the given size needs once it is decoded, if its sender is hostile.
func (limit Elements) Memory(size int) int {
	const wireBytes, memoryBytes = 2, 256 // of an empty message
	return size + min(size/wireBytes, int(limit))*memoryBytes
}

func (limit Elements) exceeded() error {
	return fmt.Errorf("message is too complex (limits: %d messages and list elements, %d levels); split it", limit, maxDepth)
}

// Unmarshal decodes the binary wire format into v, which must be a proto.Message. It returns an
// error without decoding anything if the input exceeds the limit.
func (limit Elements) Unmarshal(wire []byte, v any) error {
	m, err := asMessage(v)
	if err != nil {
		return err
	}
	if remaining(wire, m.ProtoReflect().Descriptor(), int(limit), maxDepth) < 0 {
		return limit.exceeded()
	}
	return proto.Unmarshal(wire, m)
}

// CheckJSON returns an error if a JSON document might have more elements than the limit allows. It
// estimates their number by counting braces and commas, including those in strings.
func (limit Elements) CheckJSON(text []byte) error {
	if bytes.Count(text, []byte("{")) > int(limit) || bytes.Count(text, []byte(",")) > commasPerElement*int(limit) {
		return limit.exceeded()
	}
	return nil
}

// remaining counts the elements in an encoded message and subtracts that count from the "left"
// argument. The result is negative if there are too many elements, or if they are nested too
// deeply. Malformed input is not reported here, because the decoder rejects it later.
func remaining(wire []byte, message protoreflect.MessageDescriptor, left, depth int) int {
	if depth == 0 {
		return -1
	}
	for len(wire) > 0 && left >= 0 {
		number, kind, tagSize := protowire.ConsumeTag(wire)
		if tagSize < 0 {
			break
		}
		if kind == protowire.StartGroupType { // proto3 has no groups, and skipping them is recursive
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
			nested, _ := protowire.ConsumeBytes(value)
			left = remaining(nested, field.Message(), left-1, depth-1)
		case field.IsPacked() && kind == protowire.BytesType:
			left -= size // a packed element takes at least one byte
		case field.IsList():
			left--
		}
	}
	return left
}

func asMessage(v any) (proto.Message, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("%T is not a protobuf message", v)
	}
	return m, nil
}
