package watch

import (
	"context"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// releaseTimeout bounds the wait for a server to release a floating IP. With the default lease, it
// is long enough for a failed server to be fenced.
const releaseTimeout = 15 * time.Second

// Releasing reports whether a floating IP is still changing servers or being removed.
func Releasing(v *argonv1.FloatingIPView) bool {
	return len(v.GetFloatingIp().GetPendingReleases()) > 0 || v.GetFloatingIp().GetRemoving()
}

// FloatingIPRelease waits for a limited time until the previous server has released a floating IP.
// It returns the floating IP's last state, or nil if the floating IP no longer exists.
func FloatingIPRelease(ctx context.Context, sess *session.Session, c *client.Client, name string) (v *argonv1.FloatingIPView, err error) {
	p := sess.StartProgress("floating IP " + name)
	defer p.Stop()
	deadline := time.Now().Add(releaseTimeout)
	err = poll(ctx, func() (bool, error) {
		res, err := c.FloatingIPs.GetFloatingIP(ctx, &argonv1.GetFloatingIPRequest{Name: name})
		if v = res.GetFloatingIp(); err != nil {
			return IsNotFound(err)
		}
		p.Set("floating IP " + name + ": " + v.GetProblem())
		return !Releasing(v) || time.Now().After(deadline), nil
	})
	return v, err
}
