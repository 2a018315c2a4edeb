package cliflag

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

func TestFormatBytesReadsBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.Uint64Range(0, 1<<62).Draw(t, "n")
		back, err := bytesize.Parse(output.Bytes(n))
		if err != nil && !strings.Contains(err.Error(), "whole number") {
			t.Fatal(err)
		}
		if err == nil && (back > n+n/10+1 || back < n-n/10-min(n, 1)) {
			t.Fatalf("%d formats as %s, which parses as %d", n, output.Bytes(n), back)
		}
	})
}
