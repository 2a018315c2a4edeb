package nbd_test

import (
	"sync"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// keeping is a device whose disk keeps the goroutine of each request at 0, which another replica answers.
type keeping struct {
	volume.Device
	until <-chan struct{}
}

func (d keeping) Submit(r *volume.Request) {
	keeps := r.Lends && r.Off == 0
	if d.Device.Submit(r); keeps {
		<-d.until
	}
}

// A disk that keeps the reader holds up neither the next requests, nor gathered answers, nor the server's end.
func TestDiskKeepsTheReader(t *testing.T) {
	path, server := serve(t, keeping{memDevice(t), t.Context().Done()})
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
	if err := server.Close(); err != nil {
		t.Error(err)
	}
}
