package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// runner maintains the connection to one replica. It dials, reports the state to the core, and
// redials.
type runner struct {
	a      *Attachment
	peer   uint32
	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{}
	hangup chan uint64 // receives the session to close
	clean  bool        // set before cancel
	stuck  bool        // the last session left buffers in use; set before done is closed

	// Guarded by a.mu.
	link    Link
	session uint64
}

// dialTimeout bounds an attempt to connect to a replica, including the handshakes. See View.Timeout.
const dialTimeout = 2 * time.Second

// dialPauses is the backoff between attempts to connect to a replica.
var dialPauses = backoff.Exponential{Initial: 100 * time.Millisecond, Max: time.Second}

func (a *Attachment) dial(peer uint32) {
	r := &runner{a: a, peer: peer, done: make(chan struct{}), hangup: make(chan uint64, 1)}
	r.ctx, r.cancel = context.WithCancel(a.ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.runners[peer] != nil {
		r.cancel()
		return
	}
	a.runners[peer] = r
	a.wg.Add(1)
	go r.run()
}

// hangUp closes a session. If e.Drop is set, it also stops the runner. It returns the runner, if
// there is one.
func (a *Attachment) hangUp(e Effect) *runner {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.runners[e.Peer]
	if r == nil {
		return nil
	}
	if e.Drop {
		delete(a.runners, e.Peer)
		r.clean = e.Clean
		r.cancel()
		return r
	}
	select {
	case r.hangup <- e.Session:
	default: // a hangup is already pending
	}
	return r
}

// outgoing is a message together with the link to send it on.
type outgoing struct {
	link Link
	m    *Message
}

func (s outgoing) local() bool {
	_, is := s.link.(*localLink)
	return is
}

// delivery is a message to a replica, together with the state needed to handle its response.
// delivery values are pooled, because frequent garbage collection slows all requests.
type delivery struct {
	m           Message
	r           *runner
	session, id uint64
}

func newDelivery() any {
	d := &delivery{}
	d.m.Done = d.done
	return d
}

// message builds the outgoing message for an effect. The caller holds a.mu.
func (a *Attachment) message(e Effect) (s outgoing, ok bool) {
	r := a.runners[e.Peer]
	if r == nil || r.link == nil || r.session != e.Session {
		return s, false // the session has ended, which PeerDown reports
	}
	d := a.deliveries.Get().(*delivery)
	d.r, d.session, d.id = r, e.Session, e.ID
	d.m.Message = e.Message
	return outgoing{link: r.link, m: &d.m}, true
}

// done implements Message.Done.
func (d *delivery) done(info wire.Info, err error) {
	r, session, id := d.r, d.session, d.id
	d.r, d.m.Data = nil, nil
	r.a.deliveries.Put(d)
	if errors.Is(err, wire.ErrSessionOver) {
		return // PeerDown reports this
	}
	r.a.run(func(now time.Duration) []Effect {
		return r.a.core.Reply(now, r.peer, session, id, info, err)
	})
}

func (r *runner) run() {
	defer r.a.wg.Done()
	defer close(r.done)
	for failures := 1; r.ctx.Err() == nil; failures++ {
		began := time.Now()
		if r.connect() {
			failures, began = 1, time.Now()
		}
		// A failed attempt counts towards the pause. There is then no gap between attempts that wait
		// for an unreachable server or for a promise to expire.
		_ = backoff.Sleep(r.ctx, dialPauses.After(failures)-time.Since(began))
	}
}

// connect runs one session. It returns false if no session could be established.
func (r *runner) connect() bool {
	a := r.a
	v := a.record()
	var rep *argonv1.Replica
	for _, x := range v.GetReplicas() {
		if x.GetId() == r.peer {
			rep = x
		}
	}
	if rep == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(r.ctx, a.opts.View.Timeout(dialTimeout))
	if rep.GetServerId() == a.opts.Primary.ServerID {
		// Do not time out on a local replica. Retrying would only add load to a slow disk.
		cancel()
		ctx, cancel = context.WithCancel(r.ctx)
	}
	link, info, err := a.opts.Dialer.Dial(ctx, v, rep, a.opts.Config.Epoch)
	cancel()
	if err != nil {
		r.handleDialError(err)
		return false
	}
	session := r.up(link, info)
	select {
	case <-link.Done():
	case <-r.hangup:
	case <-r.ctx.Done():
	}
	r.down(link, session)
	return true
}

func (r *runner) up(link Link, info wire.Info) (session uint64) {
	r.a.run(func(now time.Duration) []Effect {
		r.a.sessions++
		session = r.a.sessions
		r.link, r.session = link, session
		return r.a.core.PeerUp(now, r.peer, session, info)
	})
	return session
}

func (r *runner) down(link Link, session uint64) {
	r.a.mu.Lock()
	r.link, r.session = nil, 0
	clean := r.clean
	r.a.mu.Unlock()
	r.stuck = !link.Close(clean)
	select {
	case <-r.hangup: // discard a hangup for the session that has ended
	default:
	}
	r.a.run(func(now time.Duration) []Effect { return r.a.core.PeerDown(now, r.peer, session, r.stuck) })
}

// handleDialError determines whether a failed dial means that the volume has a newer primary, or
// that the catalog is older than the replica.
func (r *runner) handleDialError(err error) {
	a := r.a
	var sealed *wire.SealedError
	if !errors.As(err, &sealed) {
		a.log.Debug("replica unreachable", "replica", r.peer, "err", err)
		return
	}
	v, gerr := a.opts.Catalog.GetVolume(r.ctx, a.opts.VolumeID)
	switch {
	case gerr != nil:
		a.log.Warn("replica has a higher epoch and the catalog is unavailable", "replica", r.peer, "err", gerr)
	case v.GetEpoch() != a.opts.Config.Epoch:
		a.run(func(now time.Duration) []Effect {
			return a.core.Deposed(now, fmt.Errorf("replica %d: %w: %w", r.peer, sealed, volume.ErrDeposed))
		})
	default:
		a.run(func(now time.Duration) []Effect { return a.core.PeerAhead(now, r.peer, sealed.Epoch) })
	}
}
