package redundancy

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

func TestMainLinkIsDown(t *testing.T) {
	const up, down, dataDown, silent = multipath.BothUp, multipath.AddressDown, multipath.OtherDown, multipath.Inconclusive
	for name, tc := range map[string]struct {
		voters    []multipath.Verdict
		was, want bool
	}{
		"own link":                   {[]multipath.Verdict{down, down}, false, true},
		"another voter's link":       {[]multipath.Verdict{down, up}, false, false},
		"the smaller side":           {[]multipath.Verdict{down, down, up}, false, true},
		"own link, and a dead voter": {[]multipath.Verdict{down, silent}, false, true},
		"no voter responds":          {[]multipath.Verdict{silent, silent}, true, true},
		"the other network fails":    {[]multipath.Verdict{dataDown, dataDown}, true, false},
	} {
		if got := isDown(tc.voters, down, tc.was); got != tc.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
