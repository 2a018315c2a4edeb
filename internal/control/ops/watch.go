package ops

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file: records that are shown again whenever they change.

const (
	// watchPause is between two looks at a catalog that changes all the time.
	watchPause = 50 * time.Millisecond
	// quietTime is after which a watch finds out whether there is still a majority.
	quietTime = 5 * time.Second
)

// Watch sends what there is to see, then again whenever that is something else. It ends
// with what show or send fails with.
func Watch[V proto.Message](ctx context.Context, p *Parts, show func(*catalog.State) (V, error), send func(V) error) error {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return err
	}
	var shown V
	for first := true; ; first = false {
		changed := p.View.Changed()
		if newer := p.View.State(); newer.Revision > st.Revision {
			st = newer
		}
		v, err := show(st)
		if err != nil {
			return err
		}
		if first || !proto.Equal(v, shown) {
			if err := send(v); err != nil {
				return err
			}
			shown = v
		}
		if err := p.awaitChange(ctx, changed); err != nil {
			return err
		}
	}
}

// awaitChange waits until the catalog changes, or fails when it can't any more.
func (p *Parts) awaitChange(ctx context.Context, changed <-chan struct{}) error {
	for {
		select {
		case <-changed:
			select {
			case <-time.After(watchPause):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		case <-time.After(quietTime):
			if _, err := p.CurrentState(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
