package apply

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The field paths are strings, so the compiler does not notice when a field is renamed.
func TestFieldPathsExist(t *testing.T) {
	requests := map[string]proto.Message{
		"network": &argonv1.CreateNetworkRequest{}, "volume": &argonv1.CreateVolumeRequest{},
		"machine": &argonv1.CreateMachineRequest{}, "app": &argonv1.CreateAppRequest{},
		"firewall": &argonv1.CreateFirewallRuleRequest{}, "floating-ip": &argonv1.CreateFloatingIPRequest{},
	}
	for kind, paths := range changeable {
		for _, path := range slices.Concat(paths, onlyNew[kind]) {
			message := requests[kind].ProtoReflect().Descriptor()
			for name := range strings.SplitSeq(path, ".") {
				field := message.Fields().ByName(protoreflect.Name(name))
				if field == nil {
					t.Errorf("%s: %s: %s has no field %s", kind, path, message.Name(), name)
					break
				}
				message = field.Message()
			}
		}
	}
}
