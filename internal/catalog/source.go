package catalog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file implements partial views. A server with a partial view holds only the records that are
// relevant to it, and streams them from a server that holds the full catalog. See
// docs/decisions/0035 for the rationale.

// Source configures where a server's view gets the catalog. The view either reads the full catalog
// from etcd, or streams only the records relevant to the server from a voter.
type Source struct {
	ServerID string
	// Whole reports whether the server should hold the full catalog. It is called repeatedly. When
	// the result changes, the view switches sources and serves the old state until it has the new
	// one.
	Whole func(*State) bool
	// Follow opens a catalog stream to another server. The stream ends with ctx.
	Follow func(ctx context.Context, at *argonv1.Server) (Stream, error)
	picker SourcePicker
	// refused counts the consecutive attempts to open a catalog stream that no server answered.
	// When the count reaches maxRefusals, the view reads the full catalog from etcd until the time
	// fallbackUntil.
	refused       int
	fallbackUntil time.Time
}

const (
	// maxRefusals is the number of consecutive failed attempts to stream the catalog from another
	// server, after which the view reads etcd directly. This fallback helps because a voter's etcd
	// may be reachable even though its API is not.
	maxRefusals = 3
	// fallbackDuration is how long the view reads the full catalog from etcd after maxRefusals
	// failures. A random jitter of up to the same duration is added.
	fallbackDuration = time.Minute
)

// Stream is the client side of a FollowCatalog call.
type Stream interface {
	Send(*peerv1.FollowCatalogRequest) error
	Receive() (*peerv1.FollowCatalogResponse, error)
}

// errOtherSource indicates that the view must get the catalog from a different source, such as
// another server.
var errOtherSource = errors.New("catalog: switching to another source server")

// From configures where the view gets the catalog. Call it before Run.
func (v *View) From(s Source) *View {
	s.picker.ServerID = s.ServerID
	v.source = &s
	return v
}

// HoldWhole makes the view hold the full catalog until release is called, and waits until it does.
func (v *View) HoldWhole(ctx context.Context) (release func(), err error) {
	v.mu.Lock()
	v.whole++
	v.mu.Unlock()
	if err := v.awaitState(ctx, func(st *State) bool { return st.ScopeServerID == "" }); err != nil {
		v.releaseWhole()
		return nil, fmt.Errorf("catalog: wait for the complete catalog to load: %w", err)
	}
	return v.releaseWhole, nil
}

func (v *View) releaseWhole() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.whole--
}

// KeepWhole prevents a view that holds the full catalog from becoming a partial view until release
// is called. ok is false if the view does not hold the full catalog. A caller that reads several
// successive states uses KeepWhole so that no records disappear from one state to the next.
func (v *View) KeepWhole() (release func(), ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state == nil || v.state.ScopeServerID != "" {
		return func() {}, false
	}
	v.whole++
	return v.releaseWhole, true
}

// needsAll reports whether the view should hold the full catalog.
func (v *View) needsAll() bool {
	v.mu.Lock()
	st, held := v.state, v.whole > 0
	v.mu.Unlock()
	// A confined server cannot fall back to reading etcd.
	alone := time.Now().Before(v.source.fallbackUntil) && v.store.etcd.remote() == nil
	return held || alone || v.source.Whole(st)
}

// SourceID returns the ID of the server that the view is currently following, or "" if the view
// reads from etcd.
func (v *View) SourceID() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.sourceID
}

func (v *View) setSourceID(serverID string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.sourceID = serverID
}

// followSource follows the catalog from whichever source is currently appropriate.
func (v *View) followSource(ctx context.Context, timeout time.Duration) (followed bool, err error) {
	if v.source == nil || v.needsAll() {
		return v.follow(ctx, timeout)
	}
	at, large, err := v.pickSource(ctx, timeout)
	if errors.Is(err, ErrNotFound) { // this server is not in the catalog; read it all from etcd to find out why
		return v.follow(ctx, timeout)
	}
	if err != nil {
		return false, err
	}
	if v.State() == nil {
		// Wait for the catalog's latest revision, because a partitioned voter serves stale data.
		// With stale data, a server that has just restarted would treat its own guests as
		// terminated.
		if err := v.wantNewest(ctx, timeout); err != nil {
			return false, err
		}
	}
	followed, err = v.followAt(ctx, at, timeout)
	v.setSourceID("")
	if errors.Is(err, errOtherSource) {
		return followed, err
	}
	v.source.picker.Failed(at.GetMeta().GetId(), time.Now())
	// Never fall back to etcd in a large cluster. Hundreds of servers reading the full catalog
	// would overwhelm voters that are merely busy.
	if v.source.refused++; followed || large {
		v.source.refused = 0
	}
	if v.source.refused >= maxRefusals {
		v.source.refused, v.source.fallbackUntil = 0, time.Now().Add(fallbackDuration+rand.N(fallbackDuration))
	}
	return followed, fmt.Errorf("stream the catalog from server %s: %w", at.GetMeta().GetName(), err)
}

// wantNewest reads the catalog's current revision. It then makes the view ask the server that it
// follows for at least that revision.
func (v *View) wantNewest(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	revision, err := v.store.Revision(ctx)
	if err != nil {
		return err
	}
	v.requestProgress(revision)
	return nil
}

// followAt follows the catalog from a voter until an error occurs.
func (v *View) followAt(ctx context.Context, at *argonv1.Server, timeout time.Duration) (followed bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel()
	stream, err := v.source.Follow(ctx, at)
	if err != nil {
		return false, err
	}
	p := &followClient{view: v, stream: stream, cancel: cancel}
	answers, broken := make(chan *peerv1.FollowCatalogResponse), make(chan error, 1)
	if err := p.request(timeout, v.State().knownServers()); err != nil {
		return false, err
	}
	reading.Go(func() {
		for {
			res, err := p.stream.Receive()
			if err != nil {
				broken <- err
				return
			}
			select {
			case answers <- res:
			case <-ctx.Done():
				return
			}
		}
	})
	quiet := time.NewTimer(timeout) // the initial state may take longer than an update
	defer quiet.Stop()
	asked := true
	for {
		select {
		case res := <-answers:
			whole, err := p.take(res)
			if err != nil {
				return followed, err
			}
			if !whole && !followed {
				quiet.Reset(timeout)
				continue
			}
			asked = false
			if !followed {
				followed = true
				v.setSourceID(at.GetMeta().GetId())
				v.log.Info("following the catalog from another server", "source", at.GetMeta().GetName())
			}
			if v.needsAll() || v.source.picker.ShouldSwitch(v.State(), at.GetMeta().GetId(), time.Now()) {
				return followed, errOtherSource
			}
		case err := <-broken:
			return followed, fmt.Errorf("catalog: update stream from the source server closed: %w", err)
		case <-v.progressRequests:
			if v.needsAll() {
				return followed, errOtherSource
			}
			if err := p.request(v.idleTimeout(), nil); err != nil {
				return followed, err
			}
			continue
		case <-quiet.C:
			if asked {
				return followed, fmt.Errorf("catalog: no response for %s from the source server", v.idleTimeout())
			}
			if err := p.request(v.idleTimeout(), nil); err != nil {
				return followed, err
			}
			asked = true
		}
		quiet.Reset(v.idleTimeout())
	}
}

// followClient receives the catalog records that another server streams to this one, and applies
// them to the local view.
type followClient struct {
	view   *View
	stream Stream
	cancel func()
	// next is the catalog state that is being assembled from responses, or nil if none is in
	// progress. The "changes" field lists what changed in that state. The "began" field is true
	// once the first complete state has been received.
	next    *State
	changes Changes
	began   bool
}

// request asks the server that streams the catalog for its current revision. It cancels the stream
// if sending blocks for longer than timeout.
func (p *followClient) request(timeout time.Duration, known *peerv1.KnownServers) error {
	v := p.view
	v.mu.Lock()
	revision := v.wanted
	if v.state != nil {
		revision = max(revision, v.state.Revision)
	}
	v.mu.Unlock()
	late := time.AfterFunc(timeout, p.cancel)
	defer late.Stop()
	err := p.stream.Send(&peerv1.FollowCatalogRequest{Revision: revision, VolumeIds: v.included(), KnownServers: known})
	if err != nil && !errors.Is(err, io.EOF) { // after io.EOF, Receive returns the cause
		return fmt.Errorf("catalog: send request: %w", err)
	}
	return nil
}

// take applies one response from the catalog stream. A new catalog state may span several
// responses. If this response completes the state, take publishes the state and returns true.
func (p *followClient) take(res *peerv1.FollowCatalogResponse) (whole bool, err error) {
	v := p.view
	if res.GetMore() && len(res.GetRecords()) == 0 {
		return false, nil // keepalive from a busy source
	}
	if p.next == nil {
		p.changes = Changes{Refs: map[Ref]struct{}{}}
		if p.began {
			p.next = v.State().Clone()
		} else {
			p.next = NewState()
			p.next.ScopeServerID = v.source.ServerID
			if res.GetServersKept() {
				p.next.Servers = cloneRecords(&v.State().Servers)
			}
		}
	}
	for _, r := range res.GetRecords() {
		ref := Ref{r.GetKind(), r.GetId()}
		k := kindOf(ref)
		if k == nil {
			continue // a kind added by a newer argon
		}
		if err := k.take(p.next, ref.ID, r.Value); err != nil {
			return false, err
		}
		p.changes.Refs[ref] = struct{}{}
	}
	if res.GetMore() {
		return false, nil
	}
	st := p.next
	p.next = nil
	if res.GetCluster() != nil {
		st.Cluster = res.GetCluster()
		p.changes.Refs[Ref{Kind: KindCluster}] = struct{}{}
	}
	if st.Full != res.GetFull() {
		st.Full = res.GetFull()
		p.changes.Refs[Ref{Kind: KindFull}] = struct{}{}
	}
	st.Revision = res.GetRevision()
	if res.GetBehind().AsDuration() > 2*v.idleTimeout() {
		return false, errors.New("catalog: the source server's copy of the catalog is out of date")
	}
	heard := time.Now().Add(-res.GetBehind().AsDuration())
	if !p.began {
		p.began = true
		return true, v.begin(st, heard)
	}
	v.setLastHeard(heard)
	if st.Revision == v.State().Revision && p.changes.None() {
		return true, nil
	}
	return true, v.publish(st, p.changes)
}
