package apps

import (
	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// These are the valid ranges of the limits on containers and their images.
const (
	MinLayerBytes, MaxLayerBytes                 = 16 * resource.MiB, 1 << 40
	MinPidsLimit, MaxPidsLimit                   = 32, 1 << 20
	minUnpackedImageBytes, maxUnpackedImageBytes = resource.MiB, 1 << 40
)

// checkContainerLimits validates a container's limits. Zero selects the default.
func checkContainerLimits(is resource.Object, c *argonv1.Container) error {
	if n := c.GetWritableLayerBytes(); n != 0 && (n < MinLayerBytes || n > MaxLayerBytes || n%resource.MiB != 0) {
		return resource.Invalidf("%s: invalid writable layer size %s (want %s to %s, in whole MiB)",
			is, humanize.IBytes(n), humanize.IBytes(MinLayerBytes), humanize.IBytes(MaxLayerBytes))
	}
	if n := c.GetPidsLimit(); n != 0 && (n < MinPidsLimit || n > MaxPidsLimit) {
		return resource.Invalidf("%s: invalid process limit %d (want %d to %d)", is, n, MinPidsLimit, MaxPidsLimit)
	}
	return nil
}

// CheckUnpackedImageLimit validates the cluster's limit on container images. Zero selects the default.
func CheckUnpackedImageLimit(n uint64) error {
	if n != 0 && (n < minUnpackedImageBytes || n > maxUnpackedImageBytes) {
		return resource.Invalidf("invalid size limit for unpacked images %s (want %s to %s)",
			humanize.IBytes(n), humanize.IBytes(minUnpackedImageBytes), humanize.IBytes(maxUnpackedImageBytes))
	}
	return nil
}
