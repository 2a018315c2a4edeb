package watch

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These limits keep a response below the API's message limit of 4 MiB, with a margin for JSON.
const (
	maxBatchBytes  = 512 << 10
	maxObjectBytes = 2 << 20
)

type response = argonv1.WatchClusterResponse

// split divides a response into batches. The first batch has the status, and the last batch has the
// synced flag. An item that exceeds maxBatchBytes gets a batch of its own.
func split(res *response) []*response {
	batches, size := []*response{{Status: res.GetStatus()}}, proto.Size(res.GetStatus())
	batchFor := func(n int) *response {
		if size > 0 && size+n > maxBatchBytes {
			batches, size = append(batches, &response{}), 0
		}
		size += n
		return batches[len(batches)-1]
	}
	for _, id := range res.GetRemovedIds() {
		b := batchFor(len(id))
		b.RemovedIds = append(b.RemovedIds, id)
	}
	for _, o := range res.GetObjects() {
		b := batchFor(proto.Size(o))
		b.Objects = append(b.Objects, o)
	}
	for _, e := range res.GetEvents() {
		b := batchFor(proto.Size(e))
		b.Events = append(b.Events, e)
	}
	batches[len(batches)-1].Synced = res.GetSynced()
	return batches
}
