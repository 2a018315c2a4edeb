package apps

import (
	"cmp"
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file follows the logs of an app's instances, even when they move between servers.

// followPause is used while following app logs. It is the delay before reacting to a catalog
// change, and the delay before retrying a log that could not be read.
const followPause = 500 * time.Millisecond

// follower streams the logs of an app's instances to a client that is following them.
type follower struct {
	*resource.Env
	req *argonv1.ReadAppLogRequest

	sending sync.Mutex
	send    func(*argonv1.ReadAppLogResponse) error

	mu sync.Mutex
	// reads holds the logs that are currently being read.
	reads map[logKey]bool
}

// logKey identifies an instance's log on one server.
type logKey struct{ instanceID, serverID string }

// followInstances streams the logs of current and future instances until ctx is done or the app is
// removed.
func followInstances(
	ctx context.Context, env *resource.Env, req *argonv1.ReadAppLogRequest, instances []*catalogv1.Machine,
	send func(*argonv1.ReadAppLogResponse) error,
) error {
	f := &follower{Env: env, req: proto.CloneOf(req), send: send, reads: map[logKey]bool{}}
	started := timestamppb.New(env.Now())
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for {
		changed := env.View.Changed()
		for _, m := range instances {
			if at := logServerID(m); f.startReading(m, at) {
				one := instanceLogRequest(f.req, m)
				reading.Go(func() {
					if err := panics.Catch(func() error { return f.read(ctx, m, at, one) }); err != nil {
						cancel(err)
					}
				})
			}
		}
		// for instances that appear later, read everything logged since the call began
		f.req.Lines, f.req.Since, f.req.InstanceSince = 0, started, nil
		select {
		case <-changed:
			_ = backoff.Sleep(ctx, followPause)
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		st := env.CachedState(ctx)
		instances, _ = findInstances(st, req.GetName(), req.GetInstance()) // there may be none at the moment
		if _, ok := resource.ByName(&st.Apps, req.GetName()); !ok && len(instances) == 0 {
			return nil
		}
	}
}

// startReading reports whether a log needs a new reader, and if so marks it as being read.
func (f *follower) startReading(m *catalogv1.Machine, at string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	key := logKey{m.GetMeta().GetId(), at}
	if at == "" || f.reads[key] {
		return false
	}
	f.reads[key] = true
	return true
}

// stopIfMoved reports whether an instance has left the given server or no longer exists. In that
// case there is no need to retry reading its log from that server, so stopIfMoved marks the log as
// no longer being read.
func (f *follower) stopIfMoved(m *catalogv1.Machine, at string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if now := f.View.State().Machines.Get(m.GetMeta().GetId()); now != nil && logServerID(now) == at {
		return false
	}
	delete(f.reads, logKey{m.GetMeta().GetId(), at})
	return true
}

// read streams an instance's log from one server. If the server is unreachable, for example during
// a restart, read resumes where it left off once the server returns.
func (f *follower) read(ctx context.Context, m *catalogv1.Machine, at string, req *argonv1.ReadAppLogRequest) error {
	var sendErr error // error from sending to the client
	reported := false
	for {
		err := readInstanceLog(ctx, f.Env, m, at, req, func(l *argonv1.ReadAppLogResponse) error {
			reported = false
			if next := l.GetTime().AsTime().Add(1); next.After(req.GetSince().AsTime()) {
				req.Lines, req.Since = 0, timestamppb.New(next)
			}
			sendErr = f.sendLine(l)
			return sendErr
		})
		if ctx.Err() != nil || sendErr != nil {
			return cmp.Or(sendErr, ctx.Err())
		}
		if err != nil && !reported {
			reported = true
			if err := f.sendLine(logUnavailableError(err.Error()).response(m)); err != nil {
				return err
			}
		}
		if backoff.Sleep(ctx, followPause) != nil || f.stopIfMoved(m, at) {
			return nil
		}
	}
}

func (f *follower) sendLine(l *argonv1.ReadAppLogResponse) error {
	f.sending.Lock()
	defer f.sending.Unlock()
	return f.send(l)
}
