package nbd

import "github.com/argon-cluster/argon/internal/volume"

// provisionChunkSize is the number of zero bytes written per device request.
const provisionChunkSize = 1 << 20

// provision zeroes the request's range and keeps it allocated, for a write-zeroes request with
// NBD_CMD_FLAG_NO_HOLE. It writes buffers of zeros instead of submitting volume.OpZero, for which
// the store would punch a hole. If the server stops, the operation is left incomplete.
func (c *conn) provision(r *request) error {
	zeros := *r.buf
	clear(zeros)
	done := make(chan error, 1)
	w := volume.Request{Op: volume.OpWrite, FUA: r.dev.FUA, Done: func(err error) { done <- err }}
	for off, end := r.dev.Off, r.dev.Off+r.dev.Len; off < end; off += w.Len {
		if c.server.isStopping() {
			return volume.ErrClosed
		}
		w.Off, w.Len = off, min(end-off, int64(len(zeros)))
		w.Data = zeros[:w.Len]
		c.target().Submit(&w)
		err := <-done
		// The next chunk can reuse the buffer of zeros even if the device is still using it
		// (Retained), because the device only reads the buffer.
		r.dev.Retained = r.dev.Retained || w.Retained
		if err != nil {
			return err
		}
	}
	return nil
}
