// Package proxy implements the reverse proxy that serves routes (docs/decisions/0124). It faces the internet, so it runs
// as a separate process without privileges, and knows only the Config that the daemon last sent.
//
// The package contains the process and the daemon's client for it. It does not read the catalog: package agent/frontend
// derives the Config, and package controller/certificates obtains the certificates.
//
// A proxy connects directly to a workload on its own server. It reaches the other workloads through the proxies on their
// servers, which it calls relays.
package proxy

import (
	"net/netip"

	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/network"
)

// Config is everything that a proxy knows about the cluster. A proxy may be older or newer than the daemon that sends it.
type Config struct {
	ServerID string
	// Identity is the server's delegated certificate (pki.Bundle.Delegate), and CAs holds the trusted CAs in DER form.
	Identity pki.KeyPair
	CAs      [][]byte
	// Servers holds the cluster's servers by ID.
	Servers map[string]Server
	// Local holds the routed ports of the workloads on this server. The relay connects to nothing else.
	Local []LocalPort
	// Sites is empty on a server that is only a relay.
	Sites []Site
	// Thumbprint identifies the ACME account. It is empty if there is none.
	Thumbprint string
	// WorkloadSubnets holds the subnets of this server's overlay networks, and Address is its own address. Tenants choose
	// those subnets, so a client in them counts as Address, as it does after NAT on any other server.
	WorkloadSubnets []netip.Prefix
	Address         netip.Addr `json:",omitzero"`
}

// Server describes a server's proxy.
type Server struct {
	// Relay is the host and port of the relay.
	Relay string
	// Public reports whether the server accepts requests from clients, and may therefore use relays.
	Public bool
}

// LocalPort gives the IP address and port at which this server reaches a workload's port.
type LocalPort struct {
	Target  network.Target
	Address string
}

// Site is a host name with its routes.
type Site struct {
	// Host is in lowercase, and may start with "*.".
	Host string
	// Certificate is nil until the host has one.
	Certificate *pki.KeyPair
	// ChallengeToken is set while a TLS-ALPN-01 challenge is pending.
	ChallengeToken string
	// Routes is empty for a host that is listed only to keep a wildcard from matching it.
	Routes []Route
}

// Route sends the requests for a path to a set of backends.
type Route struct {
	ID string
	// PathPrefix is in lowercase, and has no trailing slash. It is empty for the whole site.
	PathPrefix string
	// AllowedSources is empty if any client may connect.
	AllowedSources []netip.Prefix
	Backends       []Backend
	// Hold makes requests wait while no backend responds, because the target is meant to be running.
	Hold bool
}

// Backend is one run of a workload. Its connections are closed when it leaves the Config.
type Backend struct {
	Target   network.Target
	ServerID string
	Epoch    uint64
	// Healthy reports whether the backend gets new requests.
	Healthy bool
}
