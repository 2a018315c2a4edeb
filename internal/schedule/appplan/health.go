package appplan

import (
	"cmp"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// HasProbe reports whether a health check has its own probe, instead of only options for the
// image's HEALTHCHECK.
func HasProbe(h *argonv1.HealthCheck) bool {
	return h.GetHttpPath() != "" || h.GetPort() != 0 || len(h.GetCommand()) > 0
}

// HealthCheck returns the check that a container runs, or nil if there is none. The tasks of a job
// use the image's HEALTHCHECK only if they set an option for it, because that check usually probes
// a server that a task does not start.
func HealthCheck(st *catalog.State, c *argonv1.Container, task bool) *argonv1.HealthCheck {
	own, image := c.GetHealth(), st.Images.Get(c.GetImageId()).GetConfig().GetHealth()
	switch {
	case HasProbe(own):
		return own
	case own.GetDisabled(), !HasProbe(image), task && own == nil:
		return nil
	}
	or := func(own, inherited *durationpb.Duration) *durationpb.Duration {
		if own.AsDuration() == 0 {
			return inherited
		}
		return own
	}
	return &argonv1.HealthCheck{
		Command: image.GetCommand(), Retries: cmp.Or(own.GetRetries(), image.GetRetries()), NoRestart: own.GetNoRestart(),
		Interval: or(own.GetInterval(), image.GetInterval()), Timeout: or(own.GetTimeout(), image.GetTimeout()),
		StartPeriod: or(own.GetStartPeriod(), image.GetStartPeriod()), StartInterval: or(own.GetStartInterval(), image.GetStartInterval()),
	}
}
