// Package disk mounts a volume on this host, for programs that run on it.
//
// What lives here: making a block device of a volume's NBD socket, its file system, and mounting
// it. The device is the kernel's own for NBD, or a loop device of a file that the volume is shown
// as (Serve, a process of its own). What must not: how volumes are kept and served (volume/), and
// who is given their files.
//
// All of it belongs to the process that mounts, in namespaces of its own: the device goes
// when the mount does, and that with the process, however it ends.
package disk
