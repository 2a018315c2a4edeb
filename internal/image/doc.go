// Package image and its subpackages turn outside data into disks: downloads (fetch), machines of other hypervisors
// (vmimport), physical hosts (p2v), cloud-init seeds (seed), and boot disks for container images (bootdisk).
//
// This package itself stores disk images as raw files on this server. It detects a file's format, validates and
// converts the file, stores it durably and transfers it between servers. It does not use the catalog: resource/images
// records images, and the agent copies them into volumes.
package image
