// Package host and its subpackages wrap the Linux primitives that Argon builds on: processes and their supervisor,
// cgroups, namespaces, sandboxes, devices, installation and log files. Nothing under host reads the catalog or knows
// what a resource is used for.
//
// This package itself measures memory, CPUs and file system capacity, and manages the ballast file that reserves disk
// space for etcd.
package host
