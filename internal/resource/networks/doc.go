// Package networks implements the operations on networks and floating IPs, and validates the NICs of
// machines and apps. Configuring the host network is the job of the packages under internal/network.
package networks
