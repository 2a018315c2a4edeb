package cluster

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// endpoint is where a server is reached, as server.json keeps it for the time
// in which the catalog can't be.
type endpoint struct {
	ServerID string `json:"server_id"`
	Name     string `json:"name"`
	Address  string `json:"address"`
	Ports    Ports  `json:"ports"`
	// Votes: it keeps the catalog.
	Votes bool `json:"votes,omitempty"`
	// Confined is set for a server without the vote role, according to its record or certificate.
	Confined bool `json:"confined,omitempty"`
}

// maxRemembered bounds how many servers that do not vote are remembered.
const maxRemembered = 16

// remembered are the servers that lead to the catalog: the voters, then some that
// may become voters.
func remembered(servers []*argonv1.Server) []endpoint {
	var voters, others []endpoint
	for _, s := range servers {
		w := endpointOf(s)
		switch {
		case w.Votes:
			voters = append(voters, w)
		case len(others) < maxRemembered:
			others = append(others, w)
		}
	}
	return append(voters, others...)
}

func endpointOf(s *argonv1.Server) endpoint {
	return endpoint{
		ServerID: s.GetMeta().GetId(), Name: s.GetMeta().GetName(), Address: s.GetAddress(),
		Ports: Ports{API: int(s.GetApiPort()), Data: int(s.GetDataPort()), Peer: int(s.GetPeerPort()), Etcd: int(s.GetEtcdPort())},
		Votes: s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER, Confined: record.Confined(s),
	}
}

// endpointsOf are the places to look for etcd. They exclude confined servers: one could name, or
// relay to, another port of a voter, such as the programs' etcd, which has the same certificate.
func endpointsOf(servers []endpoint) []string {
	var urls []string
	for _, s := range servers {
		if s.Votes || !s.Confined {
			urls = append(urls, urlString(s.Address, s.Ports.Etcd))
		}
	}
	return urls
}

// learned is what is known after a server has shown where it is; changed is false
// if that is nothing new. Who was not known before counts as one that does not
// vote: that it does is for the records to say.
func learned(known []endpoint, news endpoint) (all []endpoint, changed bool) {
	i := slices.IndexFunc(known, func(w endpoint) bool { return w.ServerID == news.ServerID })
	if i < 0 {
		news.Votes = false
		return append(slices.Clone(known), news), true
	}
	news.Votes = known[i].Votes && !news.Confined
	if known[i] == news {
		return known, false
	}
	all = slices.Clone(known)
	all[i] = news
	return all, true
}

func (w endpoint) proto() *argonv1.ServerEndpoint {
	return &argonv1.ServerEndpoint{
		ServerId: w.ServerID, Name: w.Name, Address: w.Address, Voter: w.Votes,
		ApiPort: uint32(w.Ports.API), DataPort: uint32(w.Ports.Data), PeerPort: uint32(w.Ports.Peer), EtcdPort: uint32(w.Ports.Etcd),
	}
}

func endpointFrom(w *argonv1.ServerEndpoint) endpoint {
	return endpoint{
		ServerID: w.GetServerId(), Name: w.GetName(), Address: w.GetAddress(), Votes: w.GetVoter(),
		Ports: Ports{API: int(w.GetApiPort()), Data: int(w.GetDataPort()), Peer: int(w.GetPeerPort()), Etcd: int(w.GetEtcdPort())},
	}
}
