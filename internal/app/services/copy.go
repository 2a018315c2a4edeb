package services

import "strconv"

const (
	// Dir is where a copy finds what the cluster gives it, SocketName what the socket is
	// called there.
	Dir        = "/run/argon"
	SocketName = "cluster.sock"
	// LocalPort of the copy's 127.0.0.1 leads there, too, for clients that can't use sockets.
	LocalPort = 12379
)

// Instance is who is served.
type Instance struct {
	AppID, App string
	// Index is the copy's, of so many Copies.
	Index, Copies int
	// Epoch grows with each assignment of the copy to a server.
	Epoch uint64
	// Server and Zone are where it runs.
	Server, Zone string
}

// Environment is what the copy's processes are told, as NAME=VALUE.
func (c Instance) Environment() []string {
	return []string{
		"ARGON_APP=" + c.App,
		"ARGON_INSTANCE=" + strconv.Itoa(c.Index),
		"ARGON_INSTANCES=" + strconv.Itoa(c.Copies),
		"ARGON_SERVER=" + c.Server,
		"ARGON_ZONE=" + c.Zone,
		"ARGON_EPOCH=" + strconv.FormatUint(c.Epoch, 10),
	}
}

// member is what other copies are told of one.
type member struct {
	Copy   int    `json:"instance"`
	Server string `json:"server"`
	Zone   string `json:"zone,omitempty"`
	Epoch  uint64 `json:"epoch"`
}

func (c Instance) member() member {
	return member{Copy: c.Index, Server: c.Server, Zone: c.Zone, Epoch: c.Epoch}
}
