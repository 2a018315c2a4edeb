package volumes

import (
	"errors"
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

// importQueueDepth is the maximum number of in-flight requests of an import.
const importQueueDepth = 8

// deviceWriter writes the data records of an exported volume stream to a volume. Records never
// overlap, so it keeps several writes in flight at a time. It is not safe for concurrent use.
type deviceWriter struct {
	device volume.Device
	slots  chan []byte // free buffers

	wg  sync.WaitGroup
	mu  sync.Mutex
	err error
}

func newDeviceWriter(d volume.Device) *deviceWriter {
	w := &deviceWriter{device: d, slots: make(chan []byte, importQueueDepth)}
	for range importQueueDepth {
		w.slots <- nil
	}
	return w
}

// put starts an asynchronous write of a record. It returns the errors of earlier writes.
func (w *deviceWriter) put(r stream.Record) error {
	buf := <-w.slots
	if err := w.failure(); err != nil {
		w.slots <- buf
		return err
	}
	req := &volume.Request{Op: volume.OpZero, Off: r.Off, Len: r.Len}
	if r.Data != nil {
		buf = append(buf[:0], r.Data...)
		req.Op, req.Data = volume.OpWrite, buf
	}
	w.submit(req, func() {
		if req.Retained {
			buf = nil
		}
		w.slots <- buf
	})
	return nil
}

func (w *deviceWriter) submit(req *volume.Request, after func()) {
	w.wg.Add(1)
	req.Done = func(err error) {
		if err != nil {
			w.mu.Lock()
			w.err = errors.Join(w.err, err)
			w.mu.Unlock()
		}
		after()
		w.wg.Done()
	}
	w.device.Submit(req)
}

func (w *deviceWriter) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// wait waits for all in-flight requests and returns their errors.
func (w *deviceWriter) wait() error {
	w.wg.Wait()
	return w.failure()
}

// finish waits for all in-flight requests and then flushes the device.
func (w *deviceWriter) finish() error {
	if err := w.wait(); err != nil {
		return err
	}
	w.submit(&volume.Request{Op: volume.OpFlush}, func() {})
	return w.wait()
}
