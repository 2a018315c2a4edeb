package catalog

import (
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// toTemplate distinguishes a link of an app's template from the same link of a machine, which a server's
// partial view may follow.
func toTemplate(link string) string { return "template/" + link }

// templateLinks returns the links for the networks and addresses that an app keeps even without instances.
func templateLinks(s *argonv1.MachineSpec) (links []string) {
	for _, n := range s.GetNetworks() {
		links = append(links, toTemplate(toNetwork(n.GetNetworkId())))
		if n.GetMac() != "" {
			links = append(links, toTemplate(toMAC(n.GetMac())))
		}
		for _, address := range n.GetAddresses() {
			links = append(links, toTemplate(toAddress(n.GetNetworkId(), address)))
		}
	}
	slices.Sort(links)
	return slices.Compact(links)
}

// AppsIn yields the apps whose template has an interface in a network.
func (st *State) AppsIn(networkID string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toTemplate(toNetwork(networkID)))
}

// AppsWithMAC yields the apps whose template requests a MAC address.
func (st *State) AppsWithMAC(mac string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toTemplate(toMAC(mac)))
}

// AppsWithAddress yields the apps whose template requests an IP address in a network.
func (st *State) AppsWithAddress(networkID, address string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toTemplate(toAddress(networkID, address)))
}

// AppsFailedOn yields the apps for which a server keeps the log of a failed update.
func (st *State) AppsFailedOn(serverID string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toServer(serverID))
}

func toDependency(project, app string) string { return "dependency/" + project + "/" + app }

// Dependents yields the apps that list app as a dependency.
func (st *State) Dependents(app *catalogv1.App) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toDependency(app.GetMeta().GetProject(), app.GetMeta().GetName()))
}
