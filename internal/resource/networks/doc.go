// Package networks implements the operations on networks, floating IPs and firewall rules, and
// validates the NICs of machines and apps. Configuring the host network is the job of the packages
// under internal/network.
package networks
