package identity

import (
	"crypto/tls"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/httplimit"
)

// Endpoint is a server's address and ports, as saved in server.json for use while the catalog is
// unreachable.
type Endpoint struct {
	ServerID string `json:"server_id"`
	Name     string `json:"name"`
	Address  string `json:"address"`
	Ports    Ports  `json:"ports"`
	// DataAddress is the data address from the server's record, or empty.
	DataAddress string `json:"data_address,omitempty"`
	// Votes is set if the server is a voter of the catalog etcd.
	Votes bool `json:"votes,omitempty"`
	// Confined is set if the server's catalog record or certificate says that it lacks the vote
	// role.
	Confined bool `json:"confined,omitempty"`
}

// MaxRemembered is the maximum number of non-voters whose endpoints are saved.
const MaxRemembered = 16

// SelectEndpoints returns the endpoints through which the catalog may be found: the voters,
// followed by some servers that may become voters.
func SelectEndpoints(servers []*argonv1.Server) []Endpoint {
	var voters, others []Endpoint
	for _, s := range servers {
		w := EndpointOf(s)
		switch {
		case w.Votes:
			voters = append(voters, w)
		case len(others) < MaxRemembered:
			others = append(others, w)
		}
	}
	return append(voters, others...)
}

// EndpointOf returns the endpoint in a server's record.
func EndpointOf(s *argonv1.Server) Endpoint {
	return Endpoint{
		ServerID: s.GetMeta().GetId(), Name: s.GetMeta().GetName(), Address: s.GetAddress(), DataAddress: s.GetDataAddress(),
		Ports: Ports{API: int(s.GetApiPort()), Data: int(s.GetDataPort()), Peer: int(s.GetPeerPort()), Etcd: int(s.GetEtcdPort())},
		Votes: s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER, Confined: record.Confined(s),
	}
}

// EtcdURLs returns the URLs at which to look for the catalog's etcd. It excludes confined servers,
// because they are not trusted. A confined server could divert catalog requests to a different port
// of a voter, such as the app etcd's port. It could do so by announcing that port or by relaying
// connections to it. TLS would not detect this, because a voter uses the same certificate on all
// its ports.
func EtcdURLs(servers []Endpoint) []string {
	var urls []string
	for _, s := range servers {
		if s.Votes || !s.Confined {
			urls = append(urls, URL(s.Address, s.Ports.Etcd))
		}
	}
	return urls
}

// DataAddresses maps the main address of each known server that has a data address to that address.
// It excludes confined servers, for the same reason as EtcdURLs.
func (id *Server) DataAddresses() map[string]string {
	all := map[string]string{}
	for _, s := range id.Servers {
		if s.DataAddress != "" && (s.Votes || !s.Confined) {
			all[s.Address] = s.DataAddress
		}
	}
	return all
}

// MergeEndpoint adds the endpoint that a server has announced to the list of known endpoints, and
// reports whether the list changed. A server that was not in the list is treated as a non-voter,
// because only the catalog can establish that a server is a voter.
func MergeEndpoint(known []Endpoint, news Endpoint) (all []Endpoint, changed bool) {
	i := slices.IndexFunc(known, func(w Endpoint) bool { return w.ServerID == news.ServerID })
	if i < 0 {
		news.Votes = false
		return append(slices.Clone(known), news), true
	}
	news.Votes = known[i].Votes && !news.Confined
	news.DataAddress = known[i].DataAddress // Announcements do not include it.
	if known[i] == news {
		return known, false
	}
	all = slices.Clone(known)
	all[i] = news
	return all, true
}

// Proto converts the endpoint to its API form.
func (w Endpoint) Proto() *argonv1.ServerEndpoint {
	return &argonv1.ServerEndpoint{
		ServerId: w.ServerID, Name: w.Name, Address: w.Address, Voter: w.Votes,
		ApiPort: uint32(w.Ports.API), DataPort: uint32(w.Ports.Data), PeerPort: uint32(w.Ports.Peer), EtcdPort: uint32(w.Ports.Etcd),
	}
}

// EndpointFromProto converts an endpoint from its API form.
func EndpointFromProto(w *argonv1.ServerEndpoint) Endpoint {
	return Endpoint{
		ServerID: w.GetServerId(), Name: w.GetName(), Address: w.GetAddress(), Votes: w.GetVoter(),
		Ports: Ports{API: int(w.GetApiPort()), Data: int(w.GetDataPort()), Peer: int(w.GetPeerPort()), Etcd: int(w.GetEtcdPort())},
	}
}

// HTTPSURL returns the https URL of a host and port.
func HTTPSURL(host string, port int) url.URL {
	return url.URL{Scheme: "https", Host: net.JoinHostPort(host, strconv.Itoa(port))}
}

// URL is HTTPSURL as a string.
func URL(host string, port int) string {
	u := HTTPSURL(host, port)
	return u.String()
}

// These are the default TCP ports of a server.
const (
	DefaultAPIPort  = 7440
	DefaultDataPort = 7441
	DefaultPeerPort = 7442
	DefaultEtcdPort = 7443
)

// WithPort adds a port to an address that has none.
func WithPort(address string, port int) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(port))
}

// Self returns the endpoint that this server announces.
func (id *Server) Self() Endpoint {
	return Endpoint{ServerID: id.ServerID, Name: id.ServerName, Address: id.Address, Ports: id.Ports}
}

// APIAddress returns the host and port of the server's API.
func (w Endpoint) APIAddress() string { return net.JoinHostPort(w.Address, strconv.Itoa(w.Ports.API)) }

// Ports are the TCP ports of a server, all on the same address.
type Ports struct {
	API  int `json:"api"`
	Data int `json:"data"`
	Peer int `json:"peer"`
	Etcd int `json:"etcd"`
}

// DefaultPorts returns the ports of a server that has not chosen any.
func DefaultPorts() Ports {
	return Ports{API: DefaultAPIPort, Data: DefaultDataPort, Peer: DefaultPeerPort, Etcd: DefaultEtcdPort}
}

// SetAddress sets the address and ports in a server's record.
func SetAddress(s *argonv1.Server, address string, ports Ports) {
	s.Address = address
	s.ApiPort, s.DataPort, s.PeerPort, s.EtcdPort = uint32(ports.API), uint32(ports.Data), uint32(ports.Peer), uint32(ports.Etcd)
}

// ShuffledVoters returns the known voters in random order.
func (id Server) ShuffledVoters() []Endpoint {
	voters := slices.DeleteFunc(slices.Clone(id.Servers), func(w Endpoint) bool { return !w.Votes })
	rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	return voters
}

// Client returns a client for the server's API. The caller must call done to release it.
func (w Endpoint) Client(config *tls.Config) (_ argonv1connect.ClusterServiceClient, done func()) {
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true, MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes}
	return argonv1connect.NewClusterServiceClient(&http.Client{Transport: transport}, "https://"+w.APIAddress()),
		transport.CloseIdleConnections
}
