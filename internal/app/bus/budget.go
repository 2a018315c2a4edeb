package bus

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// measureInterval is the interval at which stored messages are compared with the quota.
	measureInterval = 250 * time.Millisecond
	// idOverhead is the memory that JetStream needs for a message ID, apart from its text.
	idOverhead = 128
	// idBatches is the number of batches into which the message IDs of one JetStream duplicate
	// window are divided. The IDs in a batch expire together.
	idBatches = 16
)

// budget limits the resources that one NATS account's stored messages use: disk space, the subject
// index, and message IDs. It is safe for concurrent use.
type budget struct {
	bus       *bus
	name, key string

	mu sync.Mutex
	// The "streams" and "exceeded" fields hold the result of the last usage measurement. The
	// "exceeded" field is nil while the account is within its quota.
	streams  []server.StreamDetail
	exceeded error
	// ids holds the message IDs in the duplicate window of each stream, oldest first. idBytes is
	// their total size.
	ids     map[string][]idBatch
	idBytes int
}

// idBatch records the memory used by the message IDs that a JetStream stream received during one
// period. The "first" and "last" fields are the start and end of that period.
type idBatch struct {
	first, last time.Time
	bytes       int
}

// measureAccounts measures all accounts periodically until ctx ends.
func (b *bus) measureAccounts(ctx context.Context) {
	for backoff.Sleep(ctx, measureInterval) == nil {
		for _, value := range b.budgets.Range {
			account := value.(*budget)
			account.mu.Lock()
			account.measure(time.Now())
			account.mu.Unlock()
		}
	}
}

// measure reads the account's usage, and stops or resumes its writes. The caller holds a.mu.
func (a *budget) measure(now time.Time) {
	usage, err := a.bus.nats.JszAccount(&server.JSzOptions{Account: a.key, Streams: true, Config: true})
	if err != nil { // the nats-server has not loaded the account yet
		return
	}
	a.streams = usage.Streams
	a.expireIDs(now)
	exceeded := a.bus.quota.checkStored(usage)
	if exceeded == nil && a.exceeded == nil {
		return
	}
	if a.exceeded == nil {
		a.bus.Log.Warn("app exceeded its quota; rejecting messages", "account", a.name, "reason", exceeded)
	}
	// An account's limits are normally enforced by a proxy, called its gate. Writes by stream
	// mirrors and sources bypass the gate, so only JetStream's storage limit can stop them. Set
	// that limit at every measurement, because reloading the server options resets it.
	if err := a.allowWrites(exceeded == nil); err != nil {
		a.bus.Log.Warn("failed to change the storage limit of an app", "account", a.name, "err", err)
		if exceeded == nil {
			return // try again at the next measurement
		}
	}
	a.exceeded = exceeded
}

// allowWrites sets the account's storage limit in JetStream to its usual value, or to zero.
func (a *budget) allowWrites(allow bool) error {
	account, err := a.bus.nats.LookupAccount(a.key)
	if err != nil {
		return err
	}
	set := func(bytes int64) error {
		return account.UpdateJetStreamLimits(map[string]server.JetStreamAccountLimits{
			"": {MaxStore: bytes, MaxStreams: jwt.NoLimit, MaxConsumers: jwt.NoLimit},
		})
	}
	if !allow {
		return set(0)
	}
	// Setting a limit makes JetStream reserve that much disk space, which fails if the space is no
	// longer free. In that case the account gets no limit, and checkStored alone enforces the
	// quota.
	if a.bus.Limit > 0 && set(a.bus.Limit) == nil {
		return nil
	}
	return set(jwt.NoLimit)
}

// checkStored returns an error if an account's stored messages exceed the quota.
func (q quota) checkStored(usage *server.AccountDetail) error {
	if usage.Store > q.storageBytes {
		return fmt.Errorf("an app may store at most %d bytes on this bus; purge or delete streams", q.storageBytes)
	}
	var entries uint64
	for _, s := range usage.Streams {
		entries += uint64(s.State.NumSubjects)
		if s.Config.AllowMsgTTL { // each message may have a timer
			entries += s.State.Msgs
		}
	}
	if entries > uint64(q.subjects) {
		return fmt.Errorf("an app may store at most %d distinct subjects on this bus; purge or delete streams, or give the bus more memory",
			q.subjects)
	}
	return nil
}

// admit counts a message that is about to be stored, or returns the reason for refusing it.
func (a *budget) admit(subject string, header []byte, now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	size := idSize(header)
	if a.exceeded != nil || size == 0 {
		return a.exceeded
	}
	stream := a.streamFor(subject)
	if stream == nil { // the stream may be new
		a.measure(now)
		if stream = a.streamFor(subject); stream == nil {
			return nil
		}
	}
	cost := size + idOverhead
	for _, s := range a.streams {
		// A stream that mirrors or sources another may store a copy of the message ID.
		if s.Config.Duplicates > 0 && (s.Config.Mirror != nil || len(s.Config.Sources) > 0) {
			cost += size + idOverhead
		}
	}
	if limit := a.bus.quota.idBytes; a.idBytes+cost > limit {
		return fmt.Errorf("an app may have at most %d bytes of message IDs on this bus; "+
			"shorten the duplicate window, or give the bus more memory", limit)
	}
	batches := a.ids[stream.Name]
	if n := len(batches); n == 0 || now.Sub(batches[n-1].first) > stream.Duplicates/idBatches {
		batches = append(batches, idBatch{first: now})
	}
	latest := &batches[len(batches)-1]
	latest.last, latest.bytes = now, latest.bytes+cost
	a.ids[stream.Name], a.idBytes = batches, a.idBytes+cost
	return nil
}

// streamFor returns the stream that stores a subject, or nil.
func (a *budget) streamFor(subject string) *server.StreamConfig {
	for _, s := range a.streams {
		if slices.ContainsFunc(s.Config.Subjects, func(filter string) bool { return server.SubjectsCollide(filter, subject) }) {
			return s.Config
		}
	}
	return nil
}

// expireIDs forgets the IDs that have left their duplicate window, and those of deleted streams.
func (a *budget) expireIDs(now time.Time) {
	kept := map[string][]idBatch{}
	a.idBytes = 0
	for _, s := range a.streams {
		for _, batch := range a.ids[s.Name] {
			if now.Sub(batch.last) < s.Config.Duplicates {
				kept[s.Name] = append(kept[s.Name], batch)
				a.idBytes += batch.bytes
			}
		}
	}
	a.ids = kept
}

// idSize returns the length of the longest message ID in a header, or 0.
func idSize(header []byte) (size int) {
	for line := range bytes.SplitSeq(header, []byte("\r\n")) {
		if id, ok := bytes.CutPrefix(line, []byte(server.JSMsgId+":")); ok {
			size = max(size, len(id))
		}
	}
	return size
}
