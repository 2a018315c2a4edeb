package random

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// methods returns the RPCs of the public API by name.
var methods = sync.OnceValue(func() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFilesByPackage("argon.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			list := f.Services().Get(i).Methods()
			for k := range list.Len() {
				all[string(list.Get(k).Name())] = list.Get(k)
			}
		}
		return true
	})
	return all
})

func permissionOf(rpc string) *argonv1.Permission {
	return proto.GetExtension(methods()[rpc].Options(), argonv1.E_Permission).(*argonv1.Permission)
}

func newMessage(d protoreflect.MessageDescriptor) protoreflect.Message {
	t, _ := protoregistry.GlobalTypes.FindMessageByName(d.FullName()) // Generated code registers every type.
	return t.New()
}

// parseRequest converts the text of a request to its messages. The files map has the uploads by name.
func parseRequest(rpc, text string, files map[string][]byte) (messages []proto.Message, err error) {
	input := methods()[rpc].Input()
	for part := range strings.SplitSeq(text, " ; ") {
		if file, ok := files[part]; ok {
			for chunk := range slices.Chunk(file, 512<<10) {
				m := newMessage(input)
				m.Set(input.Fields().ByName("data"), protoreflect.ValueOfBytes(chunk))
				messages = append(messages, m.Interface())
			}
			continue
		}
		m := newMessage(input).Interface()
		if err := prototext.Unmarshal([]byte(part), m); err != nil {
			return nil, fmt.Errorf("parse %s %s: %w", rpc, part, err)
		}
		messages = append(messages, m)
	}
	return messages, nil
}

// corruption is a hostile change to a request. The zero value changes nothing.
type corruption string

const (
	unknownField corruption = "with an unknown field"
	longString   corruption = "with a long string"

	longStringBytes = 256 << 10
)

// apply corrupts a request or one of its nested messages.
func (c corruption) apply(rng *rand.Rand, request proto.Message) {
	if c == "" {
		return
	}
	m := pick(rng, nested(request)...)
	if c == unknownField {
		m.SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 9999, protowire.VarintType), 1))
		return
	}
	fields := m.Descriptor().Fields()
	for _, i := range rng.Perm(fields.Len()) {
		if f := fields.Get(i); f.Kind() == protoreflect.StringKind && !f.IsList() {
			m.Set(f, protoreflect.ValueOfString(strings.Repeat("x", longStringBytes)))
			return
		}
	}
}

// nested returns a message and all messages inside it, depth first.
func nested(root proto.Message) (all []protoreflect.Message) {
	_ = protorange.Options{Stable: true}.Range(root.ProtoReflect(), func(at protopath.Values) error {
		if m, ok := at.Index(-1).Value.Interface().(protoreflect.Message); ok {
			all = append(all, m)
		}
		return nil
	}, nil) // The callback never fails.
	return all
}

// namesIn returns the names of the items in the response of a List RPC.
func namesIn(response proto.Message) (names []string) {
	m := response.ProtoReflect()
	items := m.Get(m.Descriptor().Fields().Get(0)).List()
	for i := range items.Len() {
		names = append(names, nameOf(items.Get(i).Message()))
	}
	return names
}

// nameOf returns the name of a record, or of the record that is the first field of a view.
func nameOf(m protoreflect.Message) string {
	switch r := m.Interface().(type) {
	case record.Named:
		return r.GetMeta().GetName()
	case *argonv1.Resource:
		return schema.Unwrap(r).GetMeta().GetName()
	case *argonv1.Backup:
		return r.GetId()
	}
	return nameOf(m.Get(m.Descriptor().Fields().Get(0)).Message())
}

// session sends one user's calls to one server.
type session struct {
	client                 *http.Client
	server, project, token string
}

// call calls any RPC and returns its last response. In the gRPC protocol, every kind of RPC is a
// bidirectional stream.
func (s session) call(ctx context.Context, rpc string, requests ...proto.Message) (proto.Message, error) {
	method := methods()[rpc]
	address := fmt.Sprintf("http://%s/%s/%s", s.server, method.Parent().FullName(), rpc)
	uncompressed := connect.WithAcceptCompression("gzip", nil, nil)
	stream := connect.NewClient[any, any](s.client, address, connect.WithGRPC(), uncompressed).CallBidiStream(ctx)
	conn, err := stream.Conn()
	if err != nil {
		return nil, err
	}
	defer conn.CloseResponse()
	conn.RequestHeader().Set(client.ProjectHeader, s.project)
	if s.token != "" {
		conn.RequestHeader().Set("Authorization", "Bearer "+s.token)
	}
	for _, m := range requests {
		_ = conn.Send(m) // Receive returns the cause of a failure.
	}
	_ = conn.CloseRequest()
	response := newMessage(method.Output()).Interface()
	for err == nil {
		err = conn.Receive(response)
	}
	if errors.Is(err, io.EOF) {
		return response, nil
	}
	return nil, err
}

// call is like session.call for a request whose type is known. It derives the RPC from that type.
func call[Res proto.Message](ctx context.Context, s session, req proto.Message) (Res, error) {
	m, err := s.call(ctx, strings.TrimSuffix(string(proto.MessageName(req).Name()), "Request"), req)
	res, _ := m.(Res)
	return res, err
}
