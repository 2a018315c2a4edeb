package vmimport

import (
	"runtime"
	"strings"
	"testing"
)

func TestIncusAliasesAreRejected(t *testing.T) {
	const size, aliases = 64 << 10, 500
	index := "type: virtual-machine\na: &a " + strings.Repeat("x", size) + "\nb: [" + strings.Repeat("*a,", aliases) + "]\n"
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := newMachine().readIncusIndex(strings.NewReader(index))
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > size*aliases/2 {
		t.Errorf("allocated %d bytes for an index of %d; error: %v", allocated, len(index), err)
	}
}
