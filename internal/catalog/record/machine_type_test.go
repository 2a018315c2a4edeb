package record

import (
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func qemuServer(vendor string, level argonv1.CpuLevel, features, versions string) *argonv1.Server {
	return &argonv1.Server{
		Roles: []argonv1.Role{RoleCompute, RoleVote}, Acceleration: argonv1.Acceleration_ACCELERATION_KVM, CpuLevel: level,
		Qemu: &argonv1.QemuSupport{
			CpuVendor: vendor, CpuFeatures: strings.Fields(features), MachineVersions: strings.Fields(versions),
		},
	}
}

func TestCommonMachineVersion(t *testing.T) {
	newer, older := qemuServer("", 0, "", "10.0 9.2 7.2 2.9"), qemuServer("", 0, "", "7.2 7.1")
	storage := &argonv1.Server{Qemu: older.GetQemu()}
	ancient, future := qemuServer("", 0, "", "2.9"), qemuServer("", 0, "", "99.9")
	for other, want := range map[*argonv1.Server]string{older: "7.2", storage: "10.0", ancient: "7.2", future: "10.0"} {
		if got := CommonMachineVersion(newer, slices.Values([]*argonv1.Server{newer, other, {}})); got != want {
			t.Errorf("got version %q, want %q", got, want)
		}
	}
	if got := CommonMachineVersion(future, slices.Values([]*argonv1.Server{future, older})); got != "" {
		t.Errorf("got version %q, which the older server lacks", got)
	}
	for machineType, fits := range map[string]bool{"pc-q35-10.0": false, "pc-i440fx-7.2": true, "pc-q35-rhel9.2.0": true} {
		if err := MachineVersionFits(MachineVersion(machineType), older); (err == nil) != fits {
			t.Errorf("%s: got %v", machineType, err)
		}
	}
}

func TestKVMProcessor(t *testing.T) {
	const v2, v3 = argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3
	here := qemuServer("Intel", v3, "smep smap spec-ctrl xsavec vmx vmx-ept", "")
	older, amd := qemuServer("Intel", v2, "smep spec-ctrl vmx", ""), qemuServer("AMD", v3, "smep", "")
	servers := slices.Values([]*argonv1.Server{here, older, amd})
	for _, tc := range []struct{ cpuType, features, refusal string }{
		{"", "smep spec-ctrl", ""},
		{"v3", "smep smap spec-ctrl xsavec", "CPU level v3"},
		{"EPYC-Rome", "", "CPU level v3"},
		{"host", "smep smap spec-ctrl xsavec", "smap, xsavec,"},
		{NestedCPUType, "smep smap spec-ctrl xsavec vmx vmx-ept", "smap, xsavec, vmx-ept,"},
	} {
		h := &argonv1.Hardware{}
		SetKVMProcessor(h, &argonv1.Model{CpuType: tc.cpuType}, nil, here, servers)
		if got := strings.Join(h.GetCpuFeatures(), " "); got != tc.features {
			t.Errorf("CPU type %q has the features %q, want %q", tc.cpuType, got, tc.features)
		}
		if err := ProcessorFits(h, older); (err != nil) != (tc.refusal != "") || err != nil && !strings.Contains(err.Error(), tc.refusal) {
			t.Errorf("CPU type %q on the older server: got %v, want %q", tc.cpuType, err, tc.refusal)
		}
		if ProcessorFits(h, here) != nil || ProcessorFits(h, amd) == nil {
			t.Errorf("CPU type %q must fit its own server, and no CPU of another vendor", tc.cpuType)
		}
	}
	if ProcessorFits(&argonv1.Hardware{CpuLevel: v2, CpuFeatures: []string{"smap"}}, older) == nil {
		t.Error("a guest with SMAP fits a server without it")
	}
}

func TestConfinedServerCannotRemoveDefenses(t *testing.T) {
	const v2 = argonv1.CpuLevel_CPU_LEVEL_V2
	here, liar, h := qemuServer("Intel", v2, "smep spec-ctrl bhi-ctrl aes", ""), qemuServer("Intel", v2, "", ""), &argonv1.Hardware{}
	SetRole(liar, RoleVote, false)
	SetKVMProcessor(h, nil, nil, here, slices.Values([]*argonv1.Server{here, liar}))
	if got := strings.Join(h.GetCpuFeatures(), " "); got != "smep spec-ctrl bhi-ctrl" {
		t.Errorf("got the features %q", got)
	}
}

func TestMissingDefenses(t *testing.T) {
	const v2 = argonv1.CpuLevel_CPU_LEVEL_V2
	patched, unpatched := qemuServer("Intel", v2, "smep md-clear aes", ""), qemuServer("Intel", v2, "smep", "")
	confined, amd := qemuServer("Intel", v2, "", ""), qemuServer("AMD", v2, "smep ibpb", "")
	SetRole(confined, RoleVote, false)
	servers := []*argonv1.Server{unpatched, patched, confined, amd}
	if got := MissingDefenses(&argonv1.Settings{CpuLevel: cpuLevelHost}, servers); len(got) > 0 {
		t.Errorf("guests with their host's CPU lack %v", got)
	}
	got := MissingDefenses(nil, servers)
	if len(got) != 1 || !slices.Equal(got[unpatched], []string{"md-clear"}) {
		t.Errorf("got %v, want only md-clear of the unpatched server", got)
	}
}
