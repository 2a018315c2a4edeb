package resource_test

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestCheckName(t *testing.T) {
	for name, good := range map[string]bool{
		"a": true, "web-1": true, "0": true, strings.Repeat("x", 63): true,
		"": false, "-a": false, "a-": false, "Web": false, "a.b": false, "a/b": false, "..": false,
		"ä": false, "a b": false, "a\n": false, strings.Repeat("x", 64): false,
	} {
		var code connect.Code
		if !good {
			code = connect.CodeInvalidArgument
		}
		resourcetest.WantError(t, resource.CheckName("machine", name), code, "machine name")
	}
}
