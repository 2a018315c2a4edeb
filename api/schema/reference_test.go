package schema

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DropReferences cannot reach a reference outside a list, and would remove too much for one in a nested list.
func TestDroppedReferencesAreInTopLevelLists(t *testing.T) {
	var check func(d protoreflect.MessageDescriptor, depth int, droppable bool)
	check = func(d protoreflect.MessageDescriptor, depth int, droppable bool) {
		for _, f := range referringFields(d, "", isAny) {
			droppable := droppable && f.field.IsList() == (depth == 0)
			if f.inside != nil {
				check(f.field.Message(), depth+1, droppable)
			} else if f.ref.OnDelete == argonv1.OnDelete_ON_DELETE_DROP && !droppable {
				t.Errorf("%s cannot be dropped", f.field.FullName())
			}
		}
	}
	for _, kind := range Kinds() {
		check(Spec(New(kind)).ProtoReflect().Descriptor(), 0, true)
	}
}
