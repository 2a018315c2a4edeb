// Package host measures the host that a server runs on: memory, CPUs and file system capacity. It
// also manages the ballast file that reserves disk space for etcd.
//
// Its subpackages wrap Linux primitives such as processes and cgroups. Nothing under host reads the
// catalog or knows what a resource is used for.
package host
