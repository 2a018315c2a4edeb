// Package disk mounts volumes on this host for use by containers.
//
// It turns a volume's NBD socket into a block device, creates or checks the file system, and mounts
// it. The block device is a kernel NBD device or, failing that, a loop device backed by a FUSE file
// that Serve provides in a separate process. Storing and serving volumes belongs in volume, and the
// caller decides which containers see the files.
//
// All resources belong to the mounting process and its private namespaces. The device is released
// with the mount, and the mount is released when the process exits for any reason.
package disk
