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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// ErrPart: this server holds only a part of the catalog.
var ErrPart = errors.New("this server holds only its own part of the catalog: ask a voter")

// maxPiece bounds the records of one message, in bytes, but for a last one.
const maxPiece = 1 << 20

// Requests are what a server that follows the catalog sends, Answers what it gets.
type (
	Requests interface {
		Receive() (*argonv1.FollowCatalogRequest, error)
	}
	Answers interface {
		Send(*argonv1.FollowCatalogResponse) error
	}
)

// Serve tells a server what concerns it, and then what changes of that, until its
// requests, the view or ctx ends. ErrPart where the view has only a part itself.
// What reads the requests ends with them: the caller ends them after Serve.
func (v *View) Serve(ctx context.Context, serverID string, requests Requests, answers Answers) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	asked := make(chan *argonv1.FollowCatalogRequest)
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
	l := v.listen()
	defer v.leave(l)
	s := &service{view: v, listener: l, answers: answers, portion: portion{serverID: serverID, roster: &v.roster}}
	var news <-chan struct{} // nil: it has not said yet what it knows, or news is being gathered
	var gathered <-chan time.Time
	for {
		var req *argonv1.FollowCatalogRequest
		select {
		case req = <-asked:
		case <-news:
		case <-gathered:
			news, gathered = l.wake, nil
			continue
		case <-ctx.Done():
			return nil
		}
		version := s.portion.told.version
		if err := s.answer(ctx, req); err != nil {
			return err
		}
		if news = l.wake; s.portion.told.version != version {
			news, gathered = nil, time.After(time.Duration(s.portion.told.st.Servers.Len())*gatherEach)
		}
	}
}

// gatherEach is how long news waits, for each server of the cluster, once it was found out anew what
// concerns a follower. That takes a millisecond, and where one machine has come, more are coming.
const gatherEach = 100 * time.Microsecond

// service is one follower's.
type service struct {
	view     *View
	listener *listener
	answers  Answers
	portion  portion
	cluster  *argonv1.Cluster
	full     bool
	// assuring tell the follower that it has to wait, one at a time.
	assuring sync.WaitGroup
	sending  sync.Mutex
}

// answer tells what is new; where that is nothing, only if it was asked.
func (s *service) answer(ctx context.Context, req *argonv1.FollowCatalogRequest) error {
	volumeIDs := s.portion.volumeIDs
	if req != nil {
		volumeIDs = req.GetVolumeIds()
		// The follower is not trusted with the revision: a view that asked its own source for
		// a revision that does not exist would never get an answer.
		if s.view.waitFor(ctx, req.GetRevision(), 0) != nil {
			return nil // the call ends
		}
		if record.Confined(s.view.State().Servers.Get(s.portion.serverID)) {
			volumeIDs = nil // It cannot attach volumes that it was not given.
		}
	}
	st, records, err := s.news(ctx, volumeIDs, req.GetKnownServers())
	if s.assuring.Wait(); st == nil {
		return err
	}
	kept := s.portion.kept != nil
	last := &argonv1.FollowCatalogResponse{Revision: st.Revision, Full: st.Full, Behind: durationpb.New(s.view.Behind()), ServersKept: kept}
	if st.Cluster != s.cluster {
		last.Cluster = st.Cluster
	}
	if req == nil && len(records) == 0 && last.Cluster == nil && st.Full == s.full {
		return nil
	}
	s.cluster, s.full = st.Cluster, st.Full
	for len(records) > 0 {
		size, n := 0, 0
		for n < len(records) && (n == 0 || size+len(records[n].GetValue()) <= maxPiece) {
			size += len(records[n].GetValue())
			n++
		}
		if n == len(records) {
			break
		}
		if err := s.answers.Send(&argonv1.FollowCatalogResponse{Revision: st.Revision, Records: records[:n], More: true, ServersKept: kept}); err != nil {
			return err
		}
		records = records[n:]
	}
	last.Records = records
	if err := s.answers.Send(last); err != nil || st.Servers.Has(s.portion.serverID) {
		return err
	}
	return fmt.Errorf("server %s: %w", s.portion.serverID, ErrNotFound) // that was the last that it is told
}

// news is the newest state, and what the follower has not been told of it; nil if the call ends.
func (s *service) news(ctx context.Context, volumeIDs []string, known *argonv1.KnownServers) (*State, []*argonv1.CatalogRecord, error) {
	if st := s.view.noNews(s.listener); st != nil && slices.Equal(volumeIDs, s.portion.volumeIDs) {
		s.portion.told.st = st
		return st, nil, nil
	}
	queues := []chan struct{}{s.view.turns}
	if s.portion.told.st == nil {
		queues = []chan struct{}{s.view.firstTurns, s.view.turns}
	}
	for _, turns := range queues {
		if !s.await(ctx, turns) {
			return nil, nil, nil
		}
		defer func() { <-turns }()
	}
	st, changes := s.view.news(s.listener)
	if st == nil || st.Of != "" {
		return nil, nil, ErrPart
	}
	if stillThere(known, st) {
		s.portion.kept = known
	}
	records, err := s.portion.advance(st, changes, volumeIDs)
	if err != nil {
		return nil, nil, fmt.Errorf("catalog: for server %s: %w", s.portion.serverID, err)
	}
	s.view.seated(s.listener, s.portion.told)
	return st, records, nil
}

// await takes a turn, and reports false if the call ends first. After a loss thousands of followers have
// news at once, and the leases that this server renews must not wait behind them for a processor. One
// that waits is told so: else it would begin anew elsewhere, which is more work.
func (s *service) await(ctx context.Context, turns chan<- struct{}) bool {
	select {
	case turns <- struct{}{}:
		return true
	default:
	}
	// Apart from the waiting, which would lose its place in the queue.
	waiting, over := context.WithCancel(ctx)
	defer over()
	s.assuring.Go(func() {
		for backoff.Sleep(waiting, s.view.silence/2) == nil {
			s.sending.Lock()
			_ = s.answers.Send(&argonv1.FollowCatalogResponse{More: true}) // if the call is broken, the answer shows it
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

// Include has a view that holds only a part also hold a volume, until release is
// called, and waits until it does.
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
		v.askFor(0)
	}
	for {
		st, advanced := v.now()
		if st != nil && (st.Of == "" || st.Volumes.Has(volumeID)) {
			return release, nil
		}
		v.askFor(0)
		select {
		case <-advanced:
		case <-ctx.Done():
			release()
			return nil, fmt.Errorf("catalog: wait for volume %s: %w", volumeID, ctx.Err())
		}
	}
}

// included are the volumes of Include.
func (v *View) included() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Sorted(maps.Keys(v.volumes))
}
