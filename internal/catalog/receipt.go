package catalog

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file records which API requests have been committed, so that a retry has no second effect (AIP-155).

// maxReceipts is the number of receipts that are kept for each caller.
const maxReceipts = 256

const maxReportBytes = 2 << 10

// Receipt is the proof that a request has been committed.
type Receipt struct {
	// Digest identifies the content of the request, and RecordID the record that it wrote. Neither contains a space.
	Digest, RecordID string
	// Report lets a retry repeat the response. It is not stored if it exceeds maxReportBytes.
	Report []byte
}

func receiptsOf(callerID string) string { return receiptsPrefix + callerID + "/" }

// receiptKey has a fixed length, whatever the client has chosen as the request's ID.
func receiptKey(callerID, requestID string) string {
	return fmt.Sprintf("%s%x", receiptsOf(callerID), sha256.Sum256([]byte(requestID)))
}

// Receipt returns the receipt of a caller's request, or nil if there is none.
func (s *Store) Receipt(ctx context.Context, callerID, requestID string) (*Receipt, error) {
	res, err := s.etcd.Get(ctx, receiptKey(callerID, requestID))
	if err != nil {
		return nil, fmt.Errorf("catalog: read receipt: %w", err)
	}
	if len(res.Kvs) == 0 {
		return nil, nil
	}
	digest, rest, _ := strings.Cut(string(res.Kvs[0].Value), " ")
	id, report, _ := strings.Cut(rest, " ")
	return &Receipt{Digest: digest, RecordID: id, Report: []byte(report)}, nil
}

// AddReceipt adds the receipt of a caller's request, and the deletion of the caller's oldest receipts. The commit
// fails with ErrConflict if the request already has one.
func (x *Txn) AddReceipt(ctx context.Context, callerID, requestID string, r Receipt) error {
	newestFirst := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend)
	res, err := x.store.etcd.Get(ctx, receiptsOf(callerID), clientv3.WithPrefix(), clientv3.WithKeysOnly(), newestFirst)
	if err != nil {
		return fmt.Errorf("catalog: list receipts: %w", err)
	}
	if len(r.Report) > maxReportBytes {
		r.Report = nil
	}
	key := receiptKey(callerID, requestID)
	c := change{
		what: "request", key: key, verb: creating,
		guards: []guard{{key: key, refused: conflict}},
		ops:    []clientv3.Op{clientv3.OpPut(key, r.Digest+" "+r.RecordID+" "+string(r.Report))},
	}
	for _, old := range res.Kvs[min(len(res.Kvs), maxReceipts-1):] {
		c.ops = append(c.ops, clientv3.OpDelete(string(old.Key)))
	}
	// Only the first failed condition is reported. A concurrent twin of the request must cause a conflict, so that the
	// caller retries and finds the receipt, and not the error for a name that is taken.
	x.changes = slices.Insert(x.changes, 0, c)
	return nil
}

// DeleteReceipts adds the deletion of all receipts of a caller.
func (x *Txn) DeleteReceipts(callerID string) {
	all := clientv3.OpDelete(receiptsOf(callerID), clientv3.WithPrefix())
	x.changes = append(x.changes, change{what: "receipts", verb: deleting, ops: []clientv3.Op{all}})
}
