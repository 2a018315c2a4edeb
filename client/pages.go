package client

import (
	"context"
	"iter"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// pageSize is the default number of items that All requests per page.
const pageSize = 500

// All iterates over all items that match a list request, fetching them page by page. items extracts
// the items from a response:
//
//	req := &argonv1.ListServersRequest{}
//	for s, err := range client.All(ctx, c.Servers.ListServers, req, (*argonv1.ListServersResponse).GetServers) {
//
// An error ends the iteration. Items that are added or removed during the iteration may or may not
// appear. Every other item appears exactly once.
func All[Req, Res, T any, Q interface {
	*Req
	proto.Message
	GetPageToken() string
}, S interface {
	*Res
	GetNextPageToken() string
}](
	ctx context.Context,
	method func(context.Context, *Req) (*Res, error),
	req Q,
	items func(S) []T,
) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		next := proto.CloneOf(req)
		fields := next.ProtoReflect().Descriptor().Fields()
		if size := fields.ByName("page_size"); size != nil && !next.ProtoReflect().Has(size) {
			next.ProtoReflect().Set(size, protoreflect.ValueOfUint32(pageSize))
		}
		for {
			res, err := method(ctx, (*Req)(next))
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			for _, item := range items(S(res)) {
				if !yield(item, nil) {
					return
				}
			}
			token := S(res).GetNextPageToken()
			if token == "" {
				return
			}
			next.ProtoReflect().Set(fields.ByName("page_token"), protoreflect.ValueOfString(token))
		}
	}
}
