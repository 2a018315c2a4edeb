package layout

// These are the firewall marks (SO_MARK) with which the port forwarder, the nftables rules and the
// routing rules recognize the traffic of published ports. They avoid the bits that Kubernetes, Cilium
// and Tailscale use.
const (
	// MarkPublished marks the listening sockets of published ports, and workloads' packets to them.
	MarkPublished = 0xa1
	// MarkTransparent marks a connection that the forwarder opens from a client's address.
	MarkTransparent = 0xa2
	// MarkDiverted marks a reply in such a connection. The host must deliver the packet locally.
	MarkDiverted = 0xa3
	// MarkHostNetwork marks the sockets of the containers that use the host network.
	MarkHostNetwork = 0xa4
)
