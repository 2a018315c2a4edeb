package nbd_test

import (
	"errors"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// With the HangUp option, the server closes the connection when the device has been closed, so the
// client retries instead of passing an error to the guest.
func TestHangUp(t *testing.T) {
	d := memDevice(t)
	path, _ := serveWith(t, nbd.Options{Device: d, HangUp: true})
	d.SetHook(func(r *volume.Request) error {
		if r.Op == volume.OpFlush {
			return errors.New("bad sector")
		}
		return volume.ErrClosed
	})
	c := dial(t, path, nbdclient.Options{})
	if err := c.Flush(); nbdclient.Errno(err) != proto.EIO {
		t.Errorf("other device error: got %v, want EIO", err)
	}
	if _, err := c.ReadAt(make([]byte, 4096), 0); err == nil || nbdclient.Errno(err) != 0 {
		t.Errorf("closed device: got %v, want a dropped connection", err)
	}
	d.SetHook(nil)
	if _, err := dial(t, path, nbdclient.Options{}).ReadAt(make([]byte, 4096), 0); err != nil {
		t.Errorf("retry: %v", err)
	}
}
