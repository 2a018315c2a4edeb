package compat

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/lastknown"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/publish"
	"github.com/argon-cluster/argon/internal/volume/disks"
)

var (
	ports  = identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443}
	server = &identity.Server{
		Schema: 1, ClusterID: clusterID, ClusterName: "test", ServerID: "SERVER", ServerName: "s1",
		Address: "192.0.2.1", DataAddress: "198.51.100.1", Ports: ports, Endpoints: []string{"https://192.0.2.2:7443"},
		Servers: []identity.Endpoint{{ServerID: "SERVER2", Name: "s2", Address: "192.0.2.2", Ports: ports, Votes: true}},
	}
	target    = network.Target{MachineID: "MACHINE", GuestPort: 80}
	lastKnown = &lastknown.Snapshot{
		StartID: "START", Rates: map[string]uint64{"MACHINE": 1e6},
		Networks: []layout.Network{{
			ID: "NETWORK", Name: "backend", Number: 7, Subnets: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")},
			Members: []layout.Member{
				{Machine: "web", MAC: "02:00:00:00:00:01", Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.2")}},
			},
		}},
		Publications: []network.Publication{{Port: 8080, Target: target, Machine: "web", ServerID: "SERVER"}},
		Backends:     []publish.Backend{{Target: target, Address: "10.1.0.2:80"}},
		Servers:      []lastknown.Server{{ID: "SERVER2", Address: "192.0.2.2", CertificateSerial: "2a", DataPort: 7441}},
	}
)

func writeServer(f fixture) {
	must(identity.Certify(".", must(pki.NewCA(clusterID, created)), first[*argonv1.Server](f.records), created))
	check(identity.Dir(".").SaveIdentity(server))
	ctx, cancel := context.WithCancel(f.Context())
	defer cancel()
	lastknown.Keep(ctx, "last-known.json", func() *lastknown.Snapshot { cancel(); return lastKnown }, discard)
}

func readServer(f fixture) {
	id, credentials, err := identity.Dir(".").Load()
	check(err)
	f.equal("identity", id, server)
	f.equal("server in the certificate", credentials.Bundle().Identity.ID, "SERVER")
	f.equal("confined", credentials.Confined(), false)
	f.equal("last known state", must(lastknown.Load("last-known.json", "START")), lastKnown)
}

const diskID = "00000000-0000-4000-8000-000000000001"

func writeDisks(f fixture) {
	// The link makes the main disk look like a mount point, and the empty label makes d1 look mounted.
	check(os.Symlink("/proc", "volumes"), os.MkdirAll("disks/d1/volumes", 0o700))
	check(os.WriteFile("disks/d1/argon-disk-"+diskID, nil, 0o600))
	recorded := []*argonv1.Disk{{Name: "d1", Id: diskID, Class: "ssd", Path: "/test-only/volumes"}}
	owner := disks.Owner{ClusterID: clusterID, ServerID: "SERVER"}
	must(disks.OpenDisks(f.Context(), "volumes", discard)).Claim(f.Context(), owner, recorded)
	check(os.Remove("volumes"), os.Mkdir("volumes", 0o700))
}

func readDisks(f fixture) {
	all := must(disks.OpenDisks(f.Context(), "volumes", discard)).All()
	f.equal("main disk is reported as unmounted", all[0].State().GetProblem() != "", true)
	d := all[1].State()
	f.equal("added disk", []string{d.GetName(), d.GetId(), d.GetClass(), d.GetProblem()}, []string{"d1", diskID, "ssd", ""})
	label := must(new(disks.Disks).Inspect(f.Context(), must(filepath.Abs("disks/d1")))).GetLabel()
	want := &argonv1.DiskLabel{Id: diskID, ClusterId: clusterID, ServerId: "SERVER", Name: "d1", Class: "ssd"}
	f.equal("label", label, want)
}
