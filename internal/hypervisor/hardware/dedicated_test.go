package hardware

import (
	"testing"
)

func FuzzParseCPUSet(f *testing.F) {
	for _, seed := range []string{"", "0-3,8", "3-1", "0-65535", "+0-+999999", "0-099999", "a"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, list string) {
		if set, _ := ParseCPUSet(list); set.Size() > 2*maxHostCPUs {
			t.Errorf("%q expands to %d CPUs", list, set.Size())
		}
	})
}
