// Package network forwards published ports to machines.
//
// Every server listens on all its addresses for each published port. If the machine runs on the same
// server, a connection goes directly to the local port that the hypervisor forwards to the guest.
// Otherwise the connection goes through a tunnel to the server that runs the machine. The package
// uses neither the catalog nor the hypervisor: the daemon supplies the published ports, and
// internal/rpc decides which ports may be published.
//
// The tunnel protocol is "argon-port/1", negotiated by ALPN over mutual TLS. The server that
// accepted the connection sends a header, its peer replies with one byte, and both directions then
// carry the connection's data. TLS close_notify signals a half-close.
package network
