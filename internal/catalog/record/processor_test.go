package record_test

import (
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	kvm  = argonv1.Acceleration_ACCELERATION_KVM
	tcg  = argonv1.Acceleration_ACCELERATION_TCG
	host = argonv1.CpuLevel_CPU_LEVEL_HOST
	v1   = argonv1.CpuLevel_CPU_LEVEL_V1
	v2   = argonv1.CpuLevel_CPU_LEVEL_V2
	v3   = argonv1.CpuLevel_CPU_LEVEL_V3
	v4   = argonv1.CpuLevel_CPU_LEVEL_V4
)

func TestEffectiveCPULevel(t *testing.T) {
	server := func(a argonv1.Acceleration, p argonv1.CpuLevel) *argonv1.Server {
		return &argonv1.Server{Acceleration: a, CpuLevel: p, Roles: record.AllRoles()}
	}
	for _, tt := range []struct {
		name    string
		wish    argonv1.CpuLevel
		servers []*argonv1.Server
		want    argonv1.CpuLevel
	}{
		{"lowest level wins", 0, []*argonv1.Server{server(kvm, v4), server(kvm, v2), server(kvm, v3)}, v2},
		{"emulating servers are ignored", 0, []*argonv1.Server{server(kvm, v3), server(tcg, v1)}, v3},
		{"servers without the compute role are ignored", 0, []*argonv1.Server{server(kvm, v3), {Acceleration: kvm, CpuLevel: v1, Roles: []argonv1.Role{record.RoleStore, record.RoleVote}}}, v3},
		{"unreported level counts as the lowest", 0, []*argonv1.Server{server(kvm, v3), server(kvm, 0)}, v1},
		{"configured level wins", host, []*argonv1.Server{server(kvm, v3), server(kvm, v2)}, host},
	} {
		if got := record.EffectiveCPULevel(&argonv1.Settings{CpuLevel: tt.wish}, slices.Values(tt.servers)); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

// A guest can move only to a server whose CPU has the features it was started with.
func TestProcessorFits(t *testing.T) {
	here := &argonv1.Server{CpuLevel: v3, CpuName: "new", Roles: record.AllRoles()}
	for _, tt := range []struct {
		started argonv1.CpuLevel
		to      *argonv1.Server
		fits    bool
	}{
		{v2, &argonv1.Server{CpuLevel: v3, Roles: record.AllRoles()}, true},
		{v3, &argonv1.Server{CpuLevel: v3, CpuName: "other", Roles: record.AllRoles()}, true},
		{v3, &argonv1.Server{CpuLevel: v2, Roles: record.AllRoles()}, false},
		{host, &argonv1.Server{CpuLevel: v3, CpuName: "new", Roles: record.AllRoles()}, true},
		{host, &argonv1.Server{CpuLevel: v4, CpuName: "newer", Roles: record.AllRoles()}, false},
		{0, &argonv1.Server{CpuLevel: v1, Roles: record.AllRoles()}, true}, // emulated guest
	} {
		h := &argonv1.Hardware{}
		record.SetProcessor(h, tt.started, here)
		if err := record.ProcessorFits(h, tt.to); (err == nil) != tt.fits {
			t.Errorf("%v to %v: %v", tt.started, tt.to, err)
		}
	}
}
