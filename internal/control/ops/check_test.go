package ops_test

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/opstest"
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
		opstest.WantError(t, ops.CheckName("machine", name), code, "machine name")
	}
}
