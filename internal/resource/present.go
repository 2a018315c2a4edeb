package resource

import (
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Present fills in the meta and the spec of out, the public form of a record, and returns it. It shows references as
// names, and omits secrets.
func Present[P schema.Object](st *catalog.State, out P, r schema.Object, spec proto.Message) P {
	schema.Fill(out, r.GetMeta(), spec)
	out.GetMeta().Deleting = IsDeleting(r)
	schema.RewriteReferences(out, st.InProjectOf(r).TargetName)
	for _, f := range schema.Fields(out, schema.IsSecret) {
		f.Clear(out)
	}
	return out
}
