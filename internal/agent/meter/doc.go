// Package meter measures the CPU, memory, network and disk usage of this server and its workloads.
//
// The agent publishes the measurements, and package placement acts on them. Prometheus metrics belong
// to package metrics.
package meter
