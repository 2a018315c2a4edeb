package watch

import (
	"context"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// PollInterval is how often a waiting command checks its condition.
const PollInterval = 200 * time.Millisecond

// Volume waits until the named volume satisfies the "want" predicate, and shows the volume's
// activity in the meantime.
func Volume(
	ctx context.Context, sess *session.Session, c *client.Client, name string, want func(*argonv1.Volume) bool,
) (v *argonv1.Volume, err error) {
	p := sess.StartProgress("volume " + name)
	defer p.Stop()
	err = Resource(ctx, c, name, func(now *argonv1.Volume) (bool, error) {
		v = now
		p.Set(strings.TrimSuffix("volume "+name+": "+strings.Join(v.GetStatus().GetActivity(), "; "), ": "))
		return want(v), nil
	})
	return v, err
}

// VolumeCopy waits while copying reports that a volume's data is being copied. It returns an error if the copy has
// failed at damaged data. The cluster overcomes other failures by trying again.
func VolumeCopy(
	ctx context.Context, sess *session.Session, c *client.Client, name string, copying func(*argonv1.VolumeStatus) bool,
) (*argonv1.Volume, error) {
	v, err := Volume(ctx, sess, c, name, func(v *argonv1.Volume) bool {
		return !copying(v.GetStatus()) || len(v.GetStatus().GetDamagedRanges()) > 0 && schema.Failure(v) != nil
	})
	if err == nil && copying(v.GetStatus()) {
		return nil, schema.Failure(v)
	}
	return v, err
}

// Poll calls done until it returns true or an error. Like Until, it outlasts a short outage of the server.
func Poll(ctx context.Context, done func() (bool, error)) error {
	return reconnecting(ctx, watchOutage, func() (connected bool, err error) {
		for ; err == nil; err = backoff.Sleep(ctx, PollInterval) {
			if ok, err := done(); ok || err != nil {
				return connected, err
			}
			connected = true
		}
		return connected, err
	})
}

// RemoveBase removes an image or a snapshot from which volumes may have been cloned. It waits until
// those clones have been flattened and the image or snapshot is gone.
func RemoveBase(
	ctx context.Context, sess *session.Session, c *client.Client, title string, noWait bool,
	remove func() (waitsFor []string, err error), gone func() (bool, error),
) error {
	waitsFor, err := remove()
	switch {
	case err != nil:
		return err
	case len(waitsFor) > 0 && noWait:
		fmt.Fprintf(sess.Out, "%s will be removed once volume %s is flattened\n", title, strings.Join(waitsFor, ", "))
		return nil
	case len(waitsFor) > 0:
		if err := pollGone(ctx, sess, c, "removing "+title, waitsFor, gone); err != nil {
			return err
		}
	}
	fmt.Fprintf(sess.Out, "%s removed\n", title)
	return nil
}

// pollGone waits until an object no longer exists, and shows the progress of the volumes that must
// be flattened first. It returns an error if the volume that it is waiting for has failed.
func pollGone(
	ctx context.Context, sess *session.Session, c *client.Client, what string, waitsFor []string, gone func() (bool, error),
) error {
	p := sess.StartProgress(what)
	defer p.Stop()
	return Poll(ctx, func() (bool, error) {
		if ok, err := gone(); ok || err != nil {
			return ok, err
		}
		for _, name := range waitsFor {
			res, err := client.Get[*argonv1.Volume](ctx, c, name)
			if err != nil || !res.GetStatus().GetFlattening() {
				continue
			}
			p.Set(what + ": volume " + name + ": " + strings.Join(res.GetStatus().GetActivity(), "; "))
			return false, schema.Failure(res)
		}
		return false, nil
	})
}

// IsNotFound reports whether err means that the object does not exist. If err is any other error,
// IsNotFound returns it as the second result.
func IsNotFound(err error) (bool, error) {
	if connect.CodeOf(err) == connect.CodeNotFound {
		return true, nil
	}
	return false, err
}
