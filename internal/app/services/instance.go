package services

import "strconv"

const (
	// Dir is the directory of the cluster services inside an instance. SocketName is the name of
	// the services socket in it.
	Dir        = "/run/argon"
	SocketName = "cluster.sock"
	// LocalPort on the instance's 127.0.0.1 is forwarded to the socket, for clients that cannot use
	// unix sockets.
	LocalPort = 12379
)

// Instance identifies the app instance that is served.
type Instance struct {
	AppID, App string
	// Index is the instance's number, and Instances is the app's instance count.
	Index, Instances int
	// Epoch increases each time the instance is assigned to a server.
	Epoch uint64
	// Server and Zone are the instance's location.
	Server, Zone string
}

// Environment returns the instance's environment variables, as NAME=VALUE entries.
func (c Instance) Environment() []string {
	return []string{
		"ARGON_APP=" + c.App,
		"ARGON_INSTANCE=" + strconv.Itoa(c.Index),
		"ARGON_INSTANCES=" + strconv.Itoa(c.Instances),
		"ARGON_SERVER=" + c.Server,
		"ARGON_ZONE=" + c.Zone,
		"ARGON_EPOCH=" + strconv.FormatUint(c.Epoch, 10),
	}
}

// member describes an instance to the app's other instances.
type member struct {
	Instance int    `json:"instance"`
	Server   string `json:"server"`
	Zone     string `json:"zone,omitempty"`
	Epoch    uint64 `json:"epoch"`
}

func (c Instance) member() member {
	return member{Instance: c.Index, Server: c.Server, Zone: c.Zone, Epoch: c.Epoch}
}
