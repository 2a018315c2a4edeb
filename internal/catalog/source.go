package catalog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file follows the catalog at a server that holds all of it, for one that holds
// what concerns it. docs/decisions/0035 says why.

// Source says where a server's view gets the catalog from: all of it from etcd, or
// from a voter what concerns the server.
type Source struct {
	ServerID string
	// Whole reports whether the server is to hold everything. It is asked again and
	// again: the view goes over from one source to the other, and shows the old state
	// until it has the new one.
	Whole func(*State) bool
	// Follow begins to follow the catalog at another server. It ends with ctx.
	Follow  func(ctx context.Context, at *argonv1.Server) Stream
	tellers Tellers
	// refused counts the tries in a row in which nobody began to tell, and alone is
	// until when everything is held for that.
	refused int
	alone   time.Time
}

const (
	// refusals are that many in a row that nobody tells the catalog: the voters may run
	// an older argon, which can't.
	refusals = 3
	// aloneFor is for how long everything is held then, and up to as long again.
	aloneFor = time.Minute
)

// Stream is a call of FollowCatalog.
type Stream interface {
	Send(*argonv1.FollowCatalogRequest) error
	Receive() (*argonv1.FollowCatalogResponse, error)
}

// errOtherSource: the view goes on with what another source has.
var errOtherSource = errors.New("catalog: it is to be followed elsewhere")

// From has the view get the catalog from there. Call it before Run.
func (v *View) From(s Source) *View {
	s.tellers.ServerID = s.ServerID
	v.source = &s
	return v
}

// HoldWhole has the view hold everything until release is called, and waits until it
// does.
func (v *View) HoldWhole(ctx context.Context) (release func(), err error) {
	v.mu.Lock()
	v.whole++
	v.mu.Unlock()
	release = func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.whole--
	}
	for {
		st, advanced := v.now()
		if st != nil && st.Of == "" {
			return release, nil
		}
		v.askFor(0)
		select {
		case <-advanced:
		case <-ctx.Done():
			release()
			return nil, fmt.Errorf("catalog: wait for all of it: %w", ctx.Err())
		}
	}
}

// KeepWhole has a view that holds everything do so until release is called; ok: it does.
// Who works from several of its states can't have records vanish in between.
func (v *View) KeepWhole() (release func(), ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state == nil || v.state.Of != "" {
		return func() {}, false
	}
	v.whole++
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.whole--
	}, true
}

// needsAll reports whether the view is to have everything.
func (v *View) needsAll() bool {
	v.mu.Lock()
	st, held := v.state, v.whole > 0
	v.mu.Unlock()
	// A confined server cannot fall back to reading etcd.
	alone := time.Now().Before(v.source.alone) && v.store.etcd.remote() == nil
	return held || alone || v.source.Whole(st)
}

// ToldBy is the server that tells the catalog, if it does; empty for a view that has
// it from etcd.
func (v *View) ToldBy() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.toldBy
}

func (v *View) setToldBy(serverID string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.toldBy = serverID
}

// followSource follows the catalog where the server is to follow it now.
func (v *View) followSource(ctx context.Context, timeout time.Duration) (followed bool, err error) {
	if v.source == nil || v.needsAll() {
		return v.follow(ctx, timeout)
	}
	at, large, err := v.teller(ctx, timeout)
	if errors.Is(err, ErrNotFound) { // the whole tells what became of this server
		return v.follow(ctx, timeout)
	}
	if err != nil {
		return false, err
	}
	if v.State() == nil {
		// A voter that is cut off tells what was true: a server that has just come back
		// would take guests of its own for ended ones.
		if err := v.wantNewest(ctx, timeout); err != nil {
			return false, err
		}
	}
	followed, err = v.followAt(ctx, at, timeout)
	v.setToldBy("")
	if errors.Is(err, errOtherSource) {
		return followed, err
	}
	v.source.tellers.Failed(at.GetMeta().GetId(), time.Now())
	// Hundreds of servers that all read everything would be the end of voters that are only busy.
	if v.source.refused++; followed || large {
		v.source.refused = 0
	}
	if v.source.refused >= refusals {
		v.source.refused, v.source.alone = 0, time.Now().Add(aloneFor+rand.N(aloneFor))
	}
	return followed, fmt.Errorf("at server %s: %w", at.GetMeta().GetName(), err)
}

// wantNewest has the view ask for everything that is written by now.
func (v *View) wantNewest(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	revision, err := v.store.Revision(ctx)
	if err != nil {
		return err
	}
	v.askFor(revision)
	return nil
}

// followAt follows the catalog at a voter until something breaks.
func (v *View) followAt(ctx context.Context, at *argonv1.Server, timeout time.Duration) (followed bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel()
	p := &pupil{view: v, stream: v.source.Follow(ctx, at), cancel: cancel}
	answers, broken := make(chan *argonv1.FollowCatalogResponse), make(chan error, 1)
	if err := p.ask(timeout, v.State().knownServers()); err != nil {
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
	quiet := time.NewTimer(timeout) // everything may take longer than news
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
				v.setToldBy(at.GetMeta().GetId())
				v.log.Info("another server tells the catalog", "teller", at.GetMeta().GetName())
			}
			if v.needsAll() || v.source.tellers.Leaves(v.State(), at.GetMeta().GetId(), time.Now()) {
				return followed, errOtherSource
			}
		case err := <-broken:
			return followed, fmt.Errorf("catalog: it is not told any more: %w", err)
		case <-v.ask:
			if v.needsAll() {
				return followed, errOtherSource
			}
			if err := p.ask(v.quietFor(), nil); err != nil {
				return followed, err
			}
			continue
		case <-quiet.C:
			if asked {
				return followed, fmt.Errorf("catalog: nothing came for %s", v.quietFor())
			}
			if err := p.ask(v.quietFor(), nil); err != nil {
				return followed, err
			}
			asked = true
		}
		quiet.Reset(v.quietFor())
	}
}

// pupil is a view that is told what concerns its server.
type pupil struct {
	view   *View
	stream Stream
	cancel func()
	// next is the state that is being told, nil between two; changes is what is new in
	// it, and began whether there was one before.
	next    *State
	changes Changes
	began   bool
}

// ask asks how far the catalog is. A stream that can't be written to for so long ends.
func (p *pupil) ask(timeout time.Duration, known *argonv1.KnownServers) error {
	v := p.view
	v.mu.Lock()
	revision := v.wanted
	if v.state != nil {
		revision = max(revision, v.state.Revision)
	}
	v.mu.Unlock()
	late := time.AfterFunc(timeout, p.cancel)
	defer late.Stop()
	err := p.stream.Send(&argonv1.FollowCatalogRequest{Revision: revision, VolumeIds: v.included(), KnownServers: known})
	if err != nil && !errors.Is(err, io.EOF) { // after which Receive says why
		return fmt.Errorf("catalog: can't be asked: %w", err)
	}
	return nil
}

// take takes an answer up; whole: the state is shown.
func (p *pupil) take(res *argonv1.FollowCatalogResponse) (whole bool, err error) {
	v := p.view
	if res.GetMore() && len(res.GetRecords()) == 0 {
		return false, nil // the teller is busy
	}
	if p.next == nil {
		p.changes = Changes{Refs: map[Ref]struct{}{}}
		if p.began {
			p.next = v.State().Clone()
		} else {
			p.next = NewState()
			p.next.Of = v.source.ServerID
			if res.GetServersKept() {
				p.next.Servers = v.State().Servers.clone()
			}
		}
	}
	for _, r := range res.GetRecords() {
		ref := Ref{r.GetKind(), r.GetId()}
		k := kindOf(ref)
		if k == nil {
			continue // one that a newer argon has added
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
	if res.GetBehind().AsDuration() > 2*v.quietFor() {
		return false, errors.New("catalog: the server that tells it hears nothing itself")
	}
	heard := time.Now().Add(-res.GetBehind().AsDuration())
	if !p.began {
		p.began = true
		return true, v.begin(st, heard)
	}
	v.hear(heard)
	if st.Revision == v.State().Revision && p.changes.None() {
		return true, nil
	}
	return true, v.publish(st, p.changes)
}
