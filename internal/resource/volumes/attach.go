package volumes

import (
	"cmp"
	"context"
	"errors"
	"sync"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/resource"
)

// UseFunc uses an attached volume. Its context is canceled if the attachment ends.
type UseFunc = func(context.Context, resource.Connection) error

// WhileAttached attaches a volume to this server for the duration of use.
func WhileAttached(ctx context.Context, env *resource.Env, volume *argonv1.Meta, use UseFunc) error {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return err
	}
	if err := checkMayAccess(ctx, st, st.Volumes.Get(volume.GetId())); err != nil {
		return err
	}
	c, err := env.Volumes.Connect(ctx, volume.GetId())
	if err != nil {
		return resource.Errorf(resource.ReasonInUse, "connect %s to this server: %w", subject(volume), err)
	}
	defer c.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		select {
		case <-c.Done():
			cancel()
		case <-ctx.Done():
		}
	})
	if err = use(ctx, c); err != nil && chans.IsClosed(c.Done()) {
		return resource.Errorf(resource.ReasonInterrupted, "%s is no longer attached to this server: %w",
			subject(volume), cmp.Or(c.Err(), errors.New("the server is stopping")))
	}
	return err
}

// checkMayAccess returns an error if the caller may not read or write the data of a volume in its project. Such calls
// change no record, so admission does not cover them.
func checkMayAccess(ctx context.Context, st *catalog.State, v *catalogv1.Volume) error {
	if what := tenancy.Reserved(st, v); what != "" && !resource.IsClusterAdmin(ctx, st) {
		return resource.Errorf(resource.ReasonNotAllowed, "%s: only a cluster admin may access %s", subject(v.GetMeta()), what)
	}
	return nil
}

// whileWritable is like WhileAttached for a client that may write, so servers no longer trust the volume's file system.
func whileWritable(ctx context.Context, env *resource.Env, volume *argonv1.Meta, use UseFunc) error {
	return WhileAttached(ctx, env, volume, func(ctx context.Context, c resource.Connection) error {
		if err := distrust(ctx, env, volume.GetId()); err != nil {
			return err
		}
		return use(ctx, c)
	})
}
