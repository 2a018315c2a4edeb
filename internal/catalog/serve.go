package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// ErrPart indicates that this server holds only the records that are relevant to it, and not the
// full catalog.
var ErrPart = errors.New("this server has only a partial view of the catalog: ask a voter")

// maxBatchBytes limits the size of the records in one message. A single record may exceed it.
const maxBatchBytes = 1 << 20

// Requests is the stream of requests from a follower, and Responses is the stream of responses to
// that follower.
type (
	Requests interface {
		Receive() (*peerv1.FollowCatalogRequest, error)
	}
	Responses interface {
		Send(*peerv1.FollowCatalogResponse) error
	}
)

// Serve sends a follower the records that are relevant to it, and then streams changes to those
// records. It returns when the request stream ends, the view stops or ctx is done. It returns
// ErrPart if this view does not hold the full catalog. The caller must close the request stream
// after Serve returns, so that the goroutine that reads requests exits.
func (v *View) Serve(ctx context.Context, serverID string, requests Requests, answers Responses) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	asked := make(chan *peerv1.FollowCatalogRequest)
	v.mu.Lock()
	ended := v.ended
	v.mu.Unlock()
	go func() {
		defer cancel()
		select {
		case <-ended:
		case <-ctx.Done():
		}
	}()
	go func() {
		defer cancel()
		for {
			req, err := requests.Receive()
			if err != nil {
				return
			}
			select {
			case asked <- req:
			case <-ctx.Done():
				return
			}
		}
	}()
	l := v.subscribe()
	defer v.unsubscribe(l)
	s := &followerSession{view: v, listener: l, responses: answers, portion: followerState{serverID: serverID, roster: &v.roster}}
	var news <-chan struct{} // nil before the follower's first request and while changes are being batched
	var gathered <-chan time.Time
	for {
		var req *peerv1.FollowCatalogRequest
		select {
		case req = <-asked:
		case <-news:
		case <-gathered:
			news, gathered = l.wake, nil
			continue
		case <-ctx.Done():
			return nil
		}
		version := s.portion.scope.version
		if err := s.respond(ctx, req); err != nil {
			return err
		}
		if news = l.wake; s.portion.scope.version != version {
			news, gathered = nil, time.After(time.Duration(s.portion.scope.st.Servers.Len())*batchDelayPerServer)
		}
	}
}

// batchDelayPerServer, multiplied by the number of servers, is how long further updates to a
// follower are batched. The delay starts whenever the follower's set of relevant records has been
// recomputed. Batching helps because each recomputation takes about a millisecond, and new machines
// are often created in bursts.
const batchDelayPerServer = 100 * time.Microsecond

// followerSession holds the state for streaming the catalog to one other server.
type followerSession struct {
	view      *View
	listener  *subscriber
	responses Responses
	portion   followerState
	cluster   *argonv1.Cluster
	full      bool
	// keepalives tracks the goroutines that send keepalives to the receiving server while it waits
	// for an update. Only one of them sends at a time.
	keepalives sync.WaitGroup
	sending    sync.Mutex
}

// respond sends the pending catalog updates to the follower. If there are no updates, it sends a
// response only if the follower asked for one (req is not nil).
func (s *followerSession) respond(ctx context.Context, req *peerv1.FollowCatalogRequest) error {
	volumeIDs := s.portion.volumeIDs
	if req != nil {
		volumeIDs = req.GetVolumeIds()
		// Wait until this view reaches the revision that the follower asked for. Do not request
		// that revision from this view's own source. The follower is untrusted and might name a
		// revision that does not exist, and such a request would never be answered.
		if s.view.waitFor(ctx, req.GetRevision(), 0) != nil {
			return nil // the call is ending
		}
		if record.Confined(s.view.State().Servers.Get(s.portion.serverID)) {
			volumeIDs = nil // A confined server may not request volumes outside its scope.
		}
	}
	st, records, err := s.pendingUpdates(ctx, volumeIDs, req.GetKnownServers())
	if s.keepalives.Wait(); st == nil {
		return err
	}
	kept := s.portion.kept != nil
	last := &peerv1.FollowCatalogResponse{Revision: st.Revision, Full: st.Full, Behind: durationpb.New(s.view.Behind()), ServersKept: kept}
	if st.Cluster != s.cluster {
		last.Cluster = st.Cluster
	}
	if req == nil && len(records) == 0 && last.Cluster == nil && st.Full == s.full {
		return nil
	}
	s.cluster, s.full = st.Cluster, st.Full
	for len(records) > 0 {
		size, n := 0, 0
		for n < len(records) && (n == 0 || size+len(records[n].GetValue()) <= maxBatchBytes) {
			size += len(records[n].GetValue())
			n++
		}
		if n == len(records) {
			break
		}
		if err := s.responses.Send(&peerv1.FollowCatalogResponse{
			Revision: st.Revision, Records: records[:n], More: true, ServersKept: kept,
		}); err != nil {
			return err
		}
		records = records[n:]
	}
	last.Records = records
	if err := s.responses.Send(last); err != nil || st.Servers.Has(s.portion.serverID) {
		return err
	}
	return fmt.Errorf("server %s: %w", s.portion.serverID, ErrNotFound) // a removed server gets no further updates
}

// pendingUpdates returns the latest state and the records that the follower has not yet received.
// The state is nil if the call is ending.
func (s *followerSession) pendingUpdates(
	ctx context.Context, volumeIDs []string, known *peerv1.KnownServers,
) (*State, []*peerv1.CatalogRecord, error) {
	if st := s.view.stateIfUnchanged(s.listener); st != nil && slices.Equal(volumeIDs, s.portion.volumeIDs) {
		s.portion.scope.st = st
		return st, nil, nil
	}
	queues := []chan struct{}{s.view.updateSlots}
	if s.portion.scope.st == nil {
		queues = []chan struct{}{s.view.initialSlots, s.view.updateSlots}
	}
	for _, turns := range queues {
		if !s.await(ctx, turns) {
			return nil, nil, nil
		}
		defer func() { <-turns }()
	}
	st, changes := s.view.takeChanges(s.listener)
	if st == nil || st.ScopeServerID != "" {
		return nil, nil, ErrPart
	}
	if knownServersExist(known, st) {
		s.portion.kept = known
	}
	records, err := s.portion.advance(st, changes, volumeIDs)
	if err != nil {
		return nil, nil, fmt.Errorf("catalog: compute updates for server %s: %w", s.portion.serverID, err)
	}
	s.view.setInterests(s.listener, s.portion.scope)
	return st, records, nil
}

// await acquires a slot in the semaphore "turns". It reports false if the RPC ends first.
//
// The semaphore limits CPU use. After a server fails, thousands of followers need catalog updates
// at once, and that load could starve this server's lease renewals. A waiting follower is sent
// keepalives so that it does not switch to another server, which would cost more than waiting.
func (s *followerSession) await(ctx context.Context, turns chan<- struct{}) bool {
	select {
	case turns <- struct{}{}:
		return true
	default:
	}
	// Send keepalives from a separate goroutine, so that the current goroutine keeps its place in
	// the semaphore's queue.
	waiting, over := context.WithCancel(ctx)
	defer over()
	timeout := s.view.baseIdleTimeout
	if s.portion.scope.st != nil { // The follower knows the cluster's size, and has scaled its timeout.
		timeout = s.view.idleTimeout()
	}
	s.keepalives.Go(func() {
		for backoff.Sleep(waiting, timeout/2) == nil {
			s.sending.Lock()
			_ = s.responses.Send(&peerv1.FollowCatalogResponse{More: true}) // a broken stream is detected by the next response
			s.sending.Unlock()
		}
	})
	select {
	case turns <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// Include adds a volume to a view that holds only part of the catalog, and waits until the view has
// the volume. The volume stays in the view until release is called.
func (v *View) Include(ctx context.Context, volumeID string) (release func(), err error) {
	v.mu.Lock()
	v.volumes[volumeID]++
	v.mu.Unlock()
	release = func() {
		v.mu.Lock()
		if v.volumes[volumeID]--; v.volumes[volumeID] == 0 {
			delete(v.volumes, volumeID)
		}
		v.mu.Unlock()
		v.requestProgress(0)
	}
	if err := v.awaitState(ctx, func(st *State) bool { return st.ScopeServerID == "" || st.Volumes.Has(volumeID) }); err != nil {
		release()
		return nil, fmt.Errorf("catalog: wait for volume %s: %w", volumeID, err)
	}
	return release, nil
}

// included returns the IDs of the volumes requested with Include.
func (v *View) included() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Sorted(maps.Keys(v.volumes))
}
