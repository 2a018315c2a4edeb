package apply

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
)

// Every field path in this package must name a real field. The paths are strings, so the compiler
// does not notice when a field is renamed.
func TestFieldPathsExist(t *testing.T) {
	for _, k := range kinds {
		for _, path := range slices.Concat(k.GetCreateOnly(), k.GetComputed()) {
			message := schema.New(k.resource).ProtoReflect().Descriptor()
			for name := range strings.SplitSeq(path, ".") {
				field := message.Fields().ByName(protoreflect.Name(name))
				if field == nil {
					t.Errorf("%s: %s: %s has no field %s", k.name(), path, message.Name(), name)
					break
				}
				message = field.Message()
			}
		}
	}
}
