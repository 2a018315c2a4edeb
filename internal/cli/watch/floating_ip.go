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
func Releasing(v *argonv1.FloatingIP) bool {
	return len(v.GetStatus().GetReleasingServers()) > 0 || v.GetMeta().GetDeleting()
}

// FloatingIPRelease waits for a limited time until the previous server has released a floating IP.
// It returns the floating IP's last state, or nil if the floating IP no longer exists.
func FloatingIPRelease(ctx context.Context, sess *session.Session, c *client.Client, name string) (v *argonv1.FloatingIP, err error) {
	p := sess.StartProgress("floating IP " + name)
	defer p.Stop()
	deadline := time.Now().Add(releaseTimeout)
	err = Poll(ctx, func() (bool, error) {
		if v, err = client.Get[*argonv1.FloatingIP](ctx, c, name); err != nil {
			return IsNotFound(err)
		}
		p.Set("floating IP " + name + ": " + v.GetStatus().GetProblem())
		return !Releasing(v) || time.Now().After(deadline), nil
	})
	return v, err
}
