// Package network reconciles this server's networking with the catalog: bridges and overlays, the
// firewall, DHCP and DNS, floating IPs and their BGP routes. It also connects the NICs of workloads.
//
// The kernel configuration and the protocols belong to the packages under internal/network.
package network
