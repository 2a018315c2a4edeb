package machines

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestCheckMachine(t *testing.T) {
	good := func() *argonv1.Machine {
		return &argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{Image: "debian"}}
	}
	req := good()
	resourcetest.WantError(t, checkMachine(req), 0, "")
	if req.GetSpec().GetCpus() != 1 || req.GetSpec().GetMemoryBytes() != 512*resource.MiB || req.GetSpec().GetAcceleration() != argonv1.Acceleration_ACCELERATION_UNSPECIFIED || req.GetSpec().GetStopTimeout().GetSeconds() != 60 {
		t.Errorf("request with defaults = %v", req)
	}
	for wantErr, change := range map[string]func(*argonv1.Machine){
		"machine name":          func(r *argonv1.Machine) { r.Meta.Name = "Web" },
		"cpus: invalid value":   func(r *argonv1.Machine) { r.Spec.Cpus = 1000 },
		"multiple of 1 MiB":     func(r *argonv1.Machine) { r.Spec.MemoryBytes = 20*resource.MiB + 1 },
		"invalid memory size":   func(r *argonv1.Machine) { r.Spec.MemoryBytes = resource.MiB },
		"acceleration":          func(r *argonv1.Machine) { r.Spec.Acceleration = 9 },
		"stop_timeout: invalid": func(r *argonv1.Machine) { r.Spec.StopTimeout = durationpb.New(100000 * time.Second) },
		"an image, a volume or an installation CD is required": func(r *argonv1.Machine) { r.Spec.Image = "" },
		"too many disks: 17":     func(r *argonv1.Machine) { r.Spec.VolumeIds = make([]string, 16) },
		"too many networks: 9":   func(r *argonv1.Machine) { r.Spec.Networks = networks.BlankInterfaces(9) },
		"unknown Firmware":       func(r *argonv1.Machine) { r.Spec.Firmware = 9 },
		"invalid public SSH key": func(r *argonv1.Machine) { r.Spec.CloudInit = &argonv1.CloudInit{SshKeys: []string{"x"}} },
		"specified twice":        func(r *argonv1.Machine) { r.Spec.Image, r.Spec.VolumeIds = "", []string{"a", "a"} },
		"apply only to a new disk": func(r *argonv1.Machine) {
			r.Spec.Image, r.Spec.VolumeIds, r.Spec.DiskBytes = "", []string{"a"}, resource.MiB
		},
		"too many disks":                  func(r *argonv1.Machine) { r.Spec.VolumeIds = make([]string, 17) },
		"cluster_port: invalid value 0":   func(r *argonv1.Machine) { r.Spec.Ports = ports(0, 80) },
		"guest_port: invalid value 65536": func(r *argonv1.Machine) { r.Spec.Ports = ports(80, 65536) },
		"published twice":                 func(r *argonv1.Machine) { r.Spec.Ports = append(ports(80, 80), ports(80, 81)...) },
		"too many published ports": func(r *argonv1.Machine) {
			r.Spec.Ports = slices.Repeat(ports(80, 80), record.MaxPorts+1)
		},
	} {
		t.Run(wantErr, func(t *testing.T) {
			r := good()
			change(r)
			resourcetest.WantError(t, checkMachine(r), connect.CodeInvalidArgument, wantErr)
		})
	}
}

func ports(cluster, guest uint32) []*argonv1.PublishedPort {
	return []*argonv1.PublishedPort{{ClusterPort: cluster, GuestPort: guest}}
}

func TestFreePorts(t *testing.T) {
	st := catalog.NewState()
	st.Servers.Put("S", &argonv1.Server{Meta: &argonv1.Meta{Name: "a"}, Roles: record.AllRoles(), ApiPort: 7440, DataPort: 7441, PeerPort: 7442, EtcdPort: 7443})
	st.Machines.Put("M", &catalogv1.Machine{Meta: &argonv1.Meta{Name: "db"}, Spec: &argonv1.MachineSpec{Ports: ports(5432, 5432)}})
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(80, 80)), 0, "")
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(5432, 80)), connect.CodeFailedPrecondition, "published by machine db")
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(7441, 80)), connect.CodeFailedPrecondition, "server a for volume data")
}

// checkMachine applies the rules of a creation that need no cluster, and completes the spec.
func checkMachine(r *argonv1.Machine) error {
	st, name, m := resourcetest.NewState("s"), r.GetMeta().GetName(), &catalogv1.Machine{Meta: r.GetMeta(), Spec: r.GetSpec()}
	resourcetest.PutVolume(st, "a").SizeBytes = 0
	err := setDefaults(st, m)
	_, unresolved := resolveVolumes(st, m, r.GetSpec().GetVolumeIds())
	if err := standard.CheckLimits(r.GetSpec()); err != nil {
		return resource.Invalidf("%w", err)
	}
	return cmp.Or(resource.CheckName("machine", name), err, checkSpec(name, r.GetSpec()), checkInitialDisks(st, name, r.GetSpec()), unresolved)
}
