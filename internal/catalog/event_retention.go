package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// IsProjectEvent reports whether the subject of an event belongs to a project.
func IsProjectEvent(e *argonv1.Event) bool {
	if e.GetKind() == record.AuditKind {
		return e.GetAudit().GetInProject()
	}
	return OwnedByProjects(e.GetKind()) || slices.Contains([]string{"instance", "share"}, e.GetKind())
}

// eventOwner returns the party whose share of the log an event uses. An audit entry belongs to the
// caller, because a denied call can name any project, and a failed login any user.
func eventOwner(e *argonv1.Event) string {
	switch audit := e.GetAudit(); {
	case audit.GetCredential() == "" && audit.GetErrorReason() != "":
		return "anonymous"
	case audit != nil:
		return "user " + audit.GetUser()
	case IsProjectEvent(e) || e.GetProject() != "":
		return "project " + e.GetProject()
	}
	return "cluster"
}

// expiredEvents selects the keys to delete so that limit keys remain. The keys are given oldest first.
// Owners with more than a tenth of the limit lose their oldest events first, starting with the largest
// owner. The remaining events expire by age, so that removed projects do not keep their share forever.
func expiredEvents(keys []string, limit int) []string {
	counts, rank := map[string]int{}, map[string]int{}
	for _, key := range slices.Backward(keys) {
		_, owner, _ := strings.Cut(key, ".") // The events of older releases have no owner.
		counts[owner]++
		rank[key] = max(counts[owner], limit/10)
	}
	sorted := slices.SortedStableFunc(slices.Values(keys), func(a, b string) int { return rank[b] - rank[a] })
	return sorted[:max(0, len(keys)-limit)]
}

// trim deletes events so that limit events remain. It reads all keys, and therefore waits until the log
// is 5% over the limit.
func (e *Events) trim(ctx context.Context, limit int) error {
	res, err := e.etcd.Get(ctx, e.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return fmt.Errorf("catalog: count events: %w", err)
	}
	if int(res.Count) <= limit+limit/20 {
		return nil
	}
	res, err = e.etcd.Get(ctx, e.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("catalog: find old events: %w", err)
	}
	var keys []string
	for _, kv := range res.Kvs {
		keys = append(keys, string(kv.Key))
	}
	var deletions []clientv3.Op
	for _, key := range expiredEvents(keys, limit) {
		deletions = append(deletions, clientv3.OpDelete(key))
	}
	for some := range slices.Chunk(deletions, eventsPerTxn) {
		if _, err := e.etcd.Txn(ctx, nil, some, nil); err != nil {
			return fmt.Errorf("catalog: delete old events: %w", err)
		}
	}
	return nil
}
