package rpc

import (
	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The ranges of the limits on containers and their images.
const (
	minLayerBytes, maxLayerBytes                 = 16 * mib, 1 << 40
	minPidsLimit, maxPidsLimit                   = 32, 1 << 20
	minUnpackedImageBytes, maxUnpackedImageBytes = mib, 1 << 40
)

// checkContainerLimits validates a container's limits. Zero selects the default.
func checkContainerLimits(is resource, c *argonv1.Container) error {
	if n := c.GetWritableLayerBytes(); n != 0 && (n < minLayerBytes || n > maxLayerBytes || n%mib != 0) {
		return invalid("%s: invalid writable layer size %s (want %s to %s, in whole MiB)", is, humanize.IBytes(n), humanize.IBytes(minLayerBytes), humanize.IBytes(maxLayerBytes))
	}
	if n := c.GetPidsLimit(); n != 0 && (n < minPidsLimit || n > maxPidsLimit) {
		return invalid("%s: invalid process limit %d (want %d to %d)", is, n, minPidsLimit, maxPidsLimit)
	}
	return nil
}

// checkUnpackedImageLimit validates the cluster's limit on container images. Zero selects the default.
func checkUnpackedImageLimit(n uint64) error {
	if n != 0 && (n < minUnpackedImageBytes || n > maxUnpackedImageBytes) {
		return invalid("invalid limit on unpacked images %s (want %s to %s)", humanize.IBytes(n), humanize.IBytes(minUnpackedImageBytes), humanize.IBytes(maxUnpackedImageBytes))
	}
	return nil
}
