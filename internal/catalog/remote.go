package catalog

import (
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Remote is a confined server's interface to the catalog. It consists of typed calls that a voter
// validates (docs/decisions/0066). Its methods return this package's errors.
type Remote interface {
	// Revision returns the catalog's newest revision.
	Revision(ctx context.Context) (int64, error)
	// Cluster returns the cluster record.
	Cluster(ctx context.Context) (*argonv1.Cluster, error)
	// Sources returns the cluster record, and the records of the voters, the relays and the caller.
	Sources(ctx context.Context) (*argonv1.Cluster, []*argonv1.Server, error)
	// Get returns a record, redacted as by State.Visible.
	Get(ctx context.Context, ref Ref) (Record, error)
	// CloudInit returns the user data and network configuration that a machine refers to.
	CloudInit(ctx context.Context, machineID, contentID string) (*argonv1.CloudInit, error)
	// ListEvents returns the caller's newest events. An empty kind or name matches every event.
	ListEvents(ctx context.Context, limit int, kind, name string) ([]*argonv1.Event, error)
	// Update replaces records atomically and returns the revision of the change.
	Update(ctx context.Context, records []Record) (int64, error)
	// PutUsage stores the caller's usage.
	PutUsage(ctx context.Context, u *argonv1.Usage) error
	// PutVolumeStatus stores the status of volumes that the caller has attached.
	PutVolumeStatus(ctx context.Context, statuses []*argonv1.PrimaryStatus) error
	// AppendEvents stores events.
	AppendEvents(ctx context.Context, events []*argonv1.Event) error
}

// errUpdatesOnly is returned when a confined server attempts a write other than the update of an
// existing record.
var errUpdatesOnly = errors.New("a server without the vote role can only update existing records in the catalog, not create or delete them")

// remote returns the Remote through which a confined server accesses the catalog instead of using
// etcd. It returns nil if this server is not confined.
func (e etcd) remote() Remote {
	if e.confined == nil {
		return nil
	}
	return e.confined()
}

// getRemote is Table.Get for a confined server.
func (t *table[T]) getRemote(ctx context.Context, remote Remote, id string) (T, error) {
	var none T
	r, err := remote.Get(ctx, Ref{t.kind, id})
	if err != nil {
		return none, fmt.Errorf("read %s %s: %w", t.kind, id, err)
	}
	typed, ok := r.(T)
	if !ok {
		return none, fmt.Errorf("read %s %s: the voter returned a %T", t.kind, id, r)
	}
	return typed, nil
}

// commitRemote is commit for a confined server.
func commitRemote(ctx context.Context, remote Remote, changes []change) (int64, error) {
	records := make([]Record, len(changes))
	for i, c := range changes {
		if c.verb != putting || c.record == nil {
			return 0, fmt.Errorf("write %s: %w", c.what, errUpdatesOnly)
		}
		records[i] = c.record
	}
	revision, err := remote.Update(ctx, records)
	if err != nil {
		return 0, fmt.Errorf("write %s: %w", changes[0].what, err)
	}
	return revision, nil
}

// readRemoteSources returns the cluster record and the servers from which a confined server can
// stream the catalog.
func readRemoteSources(ctx context.Context, remote Remote) (*State, error) {
	cluster, sources, err := remote.Sources(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the servers that serve the catalog: %w", err)
	}
	st := NewState()
	st.Cluster = cluster
	for _, s := range sources {
		st.Servers.Put(s.GetMeta().GetId(), s)
	}
	return st, nil
}
