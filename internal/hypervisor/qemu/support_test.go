package qemu

import (
	"fmt"
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestGuestHasPinnedVersionAndUUID(t *testing.T) {
	w := newFixture(t)
	support := must1(w.hypervisor.querySupport(t.Context(), x86Binary, hypervisor.TCG))
	if len(support.GetMachineVersions()) < 2 || len(support.GetCpuFeatures()) > 0 {
		t.Fatalf("got %v, want several versions and no features", support)
	}
	w.spec.MachineVersion, w.spec.UUID = support.GetMachineVersions()[1], "8c5f7c1e-3b52-4d0a-9f11-0123456789ab"
	g := w.start()
	if got := must1(g.Platform(t.Context())).Machine; record.MachineVersion(got) != w.spec.MachineVersion {
		t.Errorf("got machine type %s, want version %s", got, w.spec.MachineVersion)
	}
	var got struct{ UUID string }
	if err := g.monitor.execute(t.Context(), "query-uuid", &got); got.UUID != w.spec.UUID {
		t.Errorf("got UUID %s, %v", got.UUID, err)
	}
}

func TestParseSupport(t *testing.T) {
	got := parseSupport([]byte(`{"QMP": {}}
{"return": {}}
{"return": [{"name": "pc-q35-9.2"}, {"name": "pc-q35-10.0"}, {"name": "pc-i440fx-9.2"}, {"name": "pc-q35-noble"}]}
{"return": {"model": {"props": {"vendor": "AuthenticAMD", "smep": true, "smap": false, "svm": true, "monitor": true}}}}
{"return": {}}
`))
	const want = "[10.0 9.2] [smep svm] AuthenticAMD"
	if got := fmt.Sprint(got.GetMachineVersions(), got.GetCpuFeatures(), " ", got.GetCpuVendor()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// The CPU features of a migrating guest come from another server.
func TestCPUFeaturesCannotSetOptions(t *testing.T) {
	for feature, valid := range map[string]bool{"smep": true, "vmx": false, "smep,pmu=on": false} {
		s := hypervisor.Spec{Acceleration: hypervisor.KVM, Processor: hypervisor.V2, CPUFeatures: []string{feature}}
		if _, err := commandLine(s, false); (err == nil) != valid {
			t.Errorf("feature %q: got error %v, want valid=%v", feature, err, valid)
		}
		s.Processor = hypervisor.HostProcessor
		if args, err := commandLine(s, false); err != nil || !slices.Contains(args, "host,-vmx,-svm") {
			t.Errorf("feature %q with the host's CPU: got %q, %v", feature, args, err)
		}
	}
}
