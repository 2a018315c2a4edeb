package fence

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/supervisor"
)

// permitCase is the input of one decision: machine m in epoch 2 on server s, in a cluster of two.
type permitCase struct {
	grounds
	st     *catalog.State
	server *argonv1.Server
	m      *catalogv1.Machine
	g      guest
}

func TestPermit(t *testing.T) {
	type change = func(*permitCase)
	var (
		promised  change = func(c *permitCase) { c.promised["m-2"] = time.Minute }
		instance  change = func(c *permitCase) { c.m.InstanceOf = &argonv1.InstanceOf{Concurrent: true} }
		paused    change = func(c *permitCase) { c.st.Cluster.HaPaused = timestamppb.Now() }
		recorded  change = func(c *permitCase) { c.server.Unfenced = true }
		written   change = func(c *permitCase) { c.flags[serverFlag] = true }
		clearing  change = func(c *permitCase) { c.flags[serverFlag] = false }
		lapsed    change = func(c *permitCase) { c.g.Lapsed = time.Second }
		exempt    change = func(c *permitCase) { c.g.Permit = boottime.Forever }
		moved     change = func(c *permitCase) { c.m.Assignment.Epoch++ }
		stays     change = func(c *permitCase) { c.m.Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_STAY }
		staysFlag change = func(c *permitCase) { c.m.Assignment.Unfenced, c.flags["m-2"] = true, true }
	)
	joins := func(id string) change {
		return func(c *permitCase) { c.m.Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: id}} }
	}
	none, forever := network.Permit{}, network.Permit{Link: boottime.Forever, FloatingIPs: boottime.Forever}
	for _, tt := range []struct {
		name    string
		changes []change
		want    network.Permit
	}{
		{"ordinary machine", nil, none},
		{"promised", []change{promised, lapsed}, network.Permit{Link: time.Minute, FloatingIPs: time.Minute}},
		{"promised but reassigned", []change{promised, moved}, none},
		{"stateless instance", []change{instance, joins("overlay")}, network.Permit{Link: boottime.Forever}},
		{"stateless instance that was replaced", []change{instance, moved}, none},
		{"instance on a bridged network", []change{instance, joins("bridged")}, none},
		{"instance with a volume", []change{instance, func(c *permitCase) { c.m.Spec.VolumeIds = []string{"v"} }}, none},
		{"singleton", []change{instance, func(c *permitCase) { c.m.InstanceOf.Concurrent = false }}, none},
		{"task of a job", []change{instance, func(c *permitCase) { c.m.InstanceOf.Run = 1 }}, none},
		{"paused", []change{paused, recorded, written}, forever},
		{"paused, flag not yet in the view", []change{paused, written}, none},
		{"paused, flag not written by this daemon", []change{paused, recorded}, none},
		{"paused, exempted by the previous daemon", []change{paused, recorded, exempt, lapsed}, forever},
		{"paused again while the flag is being cleared", []change{paused, recorded, exempt, clearing}, none},
		{"paused after the lease lapsed", []change{paused, recorded, written, lapsed}, none},
		{"pause ended while the server had no lease", []change{recorded, written, exempt, lapsed}, forever},
		{"no longer paused", []change{recorded, exempt, clearing}, none},
		{"flag cleared by an operator", []change{paused, written, exempt}, none},
		{"only server", []change{recorded, written, func(c *permitCase) { c.st.Servers.Delete("other") }}, forever},
		{"stay", []change{stays, staysFlag}, forever},
		{"stay without the flag", []change{stays}, none},
		{"policy changed from stay", []change{staysFlag, exempt, func(c *permitCase) { c.flags["m-2"] = false }}, none},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := &permitCase{
				grounds: grounds{promised: map[string]time.Duration{}, flags: map[string]bool{}},
				st:      &catalog.State{Cluster: &argonv1.Cluster{}},
				server:  &argonv1.Server{Meta: &argonv1.Meta{Id: "s"}},
				m:       newMachine("m", 2),
				g:       guest{Guest: supervisor.Guest{ID: "m-2"}, machineID: "m", epoch: 2},
			}
			c.st.Servers.Put("other", &argonv1.Server{Meta: &argonv1.Meta{Id: "other"}})
			c.st.Networks.Put("overlay", &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{}}}})
			c.st.Networks.Put("bridged", &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{}}}})
			for _, change := range tt.changes {
				change(c)
			}
			c.st.Servers.Put("s", c.server)
			c.st.Machines.Put("m", c.m)
			if got := c.permit(c.st, "s", c.g); got != tt.want {
				t.Errorf("permit = %+v, want %+v", got, tt.want)
			}
		})
	}
}

// newMachine returns a machine that is assigned to server s.
func newMachine(id string, epoch uint64) *catalogv1.Machine {
	return &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{}, Assignment: &catalogv1.Assignment{ServerId: "s", Epoch: epoch},
	}
}
