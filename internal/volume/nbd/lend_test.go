package nbd_test

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// keeping is a device whose disk keeps the goroutine of each request at 0, which another replica answers.
type keeping struct {
	volume.Device
	until <-chan struct{}
	kept  *atomic.Int32
}

func (d keeping) Submit(r *volume.Request) {
	keeps := r.Lends && r.Off == 0
	if keeps {
		d.kept.Add(1)
	}
	if d.Device.Submit(r); keeps {
		<-d.until
	}
}

// A disk that keeps the reader holds up neither the next requests, nor gathered answers, nor the server's end.
func TestDiskKeepsTheReader(t *testing.T) {
	var kept atomic.Int32
	path, server := serve(t, keeping{memDevice(t), t.Context().Done(), &kept})
	c := dial(t, path, nbdclient.Options{})
	var reads sync.WaitGroup
	for i := range int64(64) {
		reads.Go(func() {
			if _, err := c.ReadAt(make([]byte, 512), i%20*512); err != nil {
				t.Error(err)
			}
		})
	}
	reads.Wait()
	if kept.Load() > 1 {
		t.Errorf("the disk was lent %d readers, though it kept the first", kept.Load())
	}
	if err := server.Close(); err != nil {
		t.Error(err)
	}
}
