package tenancy

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// An editor may keep a need that an admin has admitted, so the need must name each file that xl parses. A Xen server may join later.
func TestXenNeedsNameTheKernelAndTheInitrd(t *testing.T) {
	needs := NeedsOf(catalog.NewState(), &catalogv1.Machine{Spec: &argonv1.MachineSpec{
		Networks:   []*argonv1.NetworkInterface{{NetworkId: "n"}},
		DirectBoot: &argonv1.DirectBoot{Kernel: "k", Initrd: "i"},
	}})
	for _, what := range []string{"kernel k on Xen", "initrd i on Xen"} {
		if !slices.Contains(needs, Need{argonv1.HostAccess_HOST_ACCESS_XEN_KERNELS, what}) {
			t.Errorf("%q is not among %v", what, needs)
		}
	}
}

func TestChosenMACInABridgedNetworkNeedsSpoofing(t *testing.T) {
	st := catalog.NewState()
	st.Networks.Put("lan", &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{}}}})
	for _, c := range []struct {
		network, mac string
		needs        int
	}{{"lan", "", 0}, {"lan", "52:54:00:00:00:01", 0}, {"lan", "3c:ec:ef:00:00:01", 1}, {"overlay", "3c:ec:ef:00:00:01", 0}} {
		spec := &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: c.network, Mac: c.mac}}}
		if got := spoofingNeeds(st, spec); len(got) != c.needs {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
