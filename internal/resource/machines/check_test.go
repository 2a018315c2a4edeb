package machines

import (
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestCheckMachine(t *testing.T) {
	good := func() *argonv1.CreateMachineRequest {
		return &argonv1.CreateMachineRequest{Name: "web", Image: "debian", Spec: &argonv1.MachineSpec{}}
	}
	req := good()
	resourcetest.WantError(t, checkMachine(req), 0, "")
	if req.GetSpec().GetCpus() != 1 || req.GetSpec().GetMemoryBytes() != 512*resource.MiB || req.GetSpec().GetAcceleration() != argonv1.Acceleration_ACCELERATION_UNSPECIFIED || req.GetSpec().GetStopTimeout().GetSeconds() != 60 {
		t.Errorf("request with defaults = %v", req)
	}
	for wantErr, change := range map[string]func(*argonv1.CreateMachineRequest){
		"machine name":        func(r *argonv1.CreateMachineRequest) { r.Name = "Web" },
		"invalid vCPU count":  func(r *argonv1.CreateMachineRequest) { r.Spec.Cpus = 1000 },
		"multiple of 1 MiB":   func(r *argonv1.CreateMachineRequest) { r.Spec.MemoryBytes = 20*resource.MiB + 1 },
		"invalid memory size": func(r *argonv1.CreateMachineRequest) { r.Spec.MemoryBytes = resource.MiB },
		"acceleration":        func(r *argonv1.CreateMachineRequest) { r.Spec.Acceleration = 9 },
		"stop timeout":        func(r *argonv1.CreateMachineRequest) { r.Spec.StopTimeout = durationpb.New(100000 * time.Second) },
		"an image, a volume or an installation CD is required": func(r *argonv1.CreateMachineRequest) { r.Image = "" },
		"too many disks: 17":     func(r *argonv1.CreateMachineRequest) { r.Spec.VolumeIds = make([]string, 16) },
		"too many networks: 9":   func(r *argonv1.CreateMachineRequest) { r.Spec.Networks = networks.BlankInterfaces(9) },
		"want bios or uefi":      func(r *argonv1.CreateMachineRequest) { r.Spec.Firmware = 9 },
		"invalid public SSH key": func(r *argonv1.CreateMachineRequest) { r.Spec.CloudInit = &argonv1.CloudInit{SshKeys: []string{"x"}} },
		"duplicate volume":       func(r *argonv1.CreateMachineRequest) { r.Image, r.Spec.VolumeIds = "", []string{"a", "a"} },
		"apply only to a new disk": func(r *argonv1.CreateMachineRequest) {
			r.Image, r.Spec.VolumeIds, r.DiskBytes = "", []string{"a"}, resource.MiB
		},
		"too many disks":  func(r *argonv1.CreateMachineRequest) { r.Spec.VolumeIds = make([]string, 17) },
		"port 0":          func(r *argonv1.CreateMachineRequest) { r.Spec.Ports = ports(0, 80) },
		"port 65536":      func(r *argonv1.CreateMachineRequest) { r.Spec.Ports = ports(80, 65536) },
		"published twice": func(r *argonv1.CreateMachineRequest) { r.Spec.Ports = append(ports(80, 80), ports(80, 81)...) },
		"too many published ports": func(r *argonv1.CreateMachineRequest) {
			r.Spec.Ports = make([]*argonv1.PublishedPort, record.MaxPorts+1)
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
	st.Machines.Put("M", &argonv1.Machine{Meta: &argonv1.Meta{Name: "db"}, Spec: &argonv1.MachineSpec{Ports: ports(5432, 5432)}})
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(80, 80)), 0, "")
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(5432, 80)), connect.CodeFailedPrecondition, "published by machine db")
	resourcetest.WantError(t, CheckPortsFree(st, "web", ports(7441, 80)), connect.CodeFailedPrecondition, "server a for volume data")
}
