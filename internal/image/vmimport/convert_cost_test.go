package vmimport

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestLongDefinitionsAreNotCopiedRepeatedly(t *testing.T) {
	const size = 128 << 10
	var options, paddedKeys strings.Builder
	for i := 0; options.Len() < size; i++ {
		fmt.Fprintf(&options, "a%d=,", i)
	}
	for i := range 2000 {
		fmt.Fprintf(&paddedKeys, "lxc.:b\n%slxc.\n", strings.NewReplacer("0", " ", "1", "\t").Replace(fmt.Sprintf("%b", i)))
	}
	for name, text := range map[string]string{
		"a repeated key": "lxc.a:" + strings.Repeat("a", size) + strings.Repeat("\nlxc.a:b", size/8),
		"padded keys":    paddedKeys.String(),
		"a long device":  "net" + strings.Repeat("0", size) + ": " + options.String(),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _ = Convert(&argonv1.ConvertMachineDefinitionRequest{
			Format: argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX_CONTAINER, Definition: []byte(text),
		})
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 1000*size {
			t.Errorf("%s: the conversion allocated %d MiB", name, allocated>>20)
		}
	}
}

func TestUnclosedQuoteIsScannedOnce(t *testing.T) {
	text := "name = " + strings.Repeat(`"\`, 1000) + `"`
	if tokens := xlToken.FindAllString(text, -1); len(tokens) != 3 {
		t.Errorf("got %d tokens, want 3", len(tokens))
	}
	if config, err := parseXL(text); err == nil {
		t.Errorf("got %.100q, want an error", config)
	}
}
