// Package network and its subpackages connect workloads to each other and to the outside: overlay and bridged networks
// (fabric, gateway, wireguard), DHCP, DNS, the firewall (filter), and floating IPs (vip, bgp). Addresses are allocated
// elsewhere, in resource/networks, and agent/network decides when to apply a change.
//
// This package itself forwards published ports.
// Every server listens on all its addresses for each published port. If the machine runs on the same
// server, a connection goes directly to the local port that the hypervisor forwards to the guest.
// Otherwise the connection goes through a tunnel to the server that runs the machine. The package
// uses neither the catalog nor the hypervisor: the daemon supplies the published ports, and
// resource/machines decides which ports may be published.
//
// The tunnel protocol is "argon-port/1", negotiated by ALPN over mutual TLS. The server that
// accepted the connection sends a header, its peer replies with one byte, and both directions then
// carry the connection's data. TLS close_notify signals a half-close.
package network
