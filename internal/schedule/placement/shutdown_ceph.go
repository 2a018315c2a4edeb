package placement

import (
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
)

// ceph lists the risks to the deployed Ceph store. It assumes that any set of servers shares some
// placement group, so it errs on the side of caution in a large store.
func (c shutdownCheck) ceph() (risks []ShutdownRisk) {
	s := cephrecord.DeployedStore(c.st)
	d, name := s.GetDeployment(), s.GetMeta().GetName()
	var monitors []string
	for _, m := range d.GetMonitors() {
		monitors = append(monitors, m.GetServerId())
	}
	if c.losesQuorum(monitors) {
		risks = append(risks, ShutdownRisk{Text: "the monitors of store " + name + " would lose quorum", Data: true})
	}
	absent := map[string]bool{}
	for _, disk := range d.GetDisks() {
		holdsData := disk.GetPhase() == cephrecord.OSDActive || disk.GetPhase() == cephrecord.OSDDraining
		if holdsData && (!disk.GetUp() || !c.staysUp(disk.GetServerId())) {
			absent[disk.GetServerId()] = true
		}
	}
	switch {
	case len(cephrecord.OSDsOn(s, c.serverID)) == 0 || !absent[c.serverID]:
	case len(absent) > cephrecord.SpareReplicas(d):
		risks = append(risks, ShutdownRisk{Text: "store " + name + " would have too few replicas to serve I/O", Data: true})
	case s.GetStatus().GetRedundancyReduced():
		risks = append(risks, ShutdownRisk{Text: "store " + name + " is still restoring its redundancy", Data: true, Temporary: true})
	}
	return risks
}
