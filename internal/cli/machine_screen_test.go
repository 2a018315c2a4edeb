package cli

import (
	"bytes"
	"context"
	"errors"
	"image"
	"image/png"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/machine"
)

// Display sends an RFB version banner, then echoes its input, and ends at "bye".
func (f *fakeAPI) Display(_ context.Context, s *connect.BidiStream[argonv1.DisplayRequest, argonv1.DisplayResponse]) error {
	for first := true; ; first = false {
		req, err := s.Receive()
		if err != nil || string(req.GetData()) == "bye" {
			return nil
		}
		if req.GetName() == "off" {
			return connect.NewError(connect.CodeFailedPrecondition, errors.New("machine off is not running"))
		}
		data := req.GetData()
		if first {
			data = []byte("RFB 003.008\n")
		}
		if err := s.Send(&argonv1.DisplayResponse{Data: data}); err != nil {
			return err
		}
	}
}

func (f *fakeAPI) Screenshot(_ context.Context, r *argonv1.ScreenshotRequest, s *connect.ServerStream[argonv1.ScreenshotResponse]) error {
	var b bytes.Buffer
	if r.GetName() == "web" {
		_ = png.Encode(&b, image.NewGray(image.Rect(0, 0, 32, 16)))
	}
	return s.Send(&argonv1.ScreenshotResponse{Data: b.Bytes()})
}

func TestScreenshot(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	path := filepath.Join(t.TempDir(), "web.png")
	if r := runArgon(dir, "", "machine", "screenshot", "web", path); r.code != 0 || !strings.Contains(r.err, "32 by 16") {
		t.Errorf("got %+v", r)
	}
	if st, err := os.Stat(path); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("stat screenshot: %v, %v", st, err)
	}
	bad := filepath.Join(t.TempDir(), "bad.png")
	if r := runArgon(dir, "", "machine", "screenshot", "bad", bad); r.code != 1 || !strings.Contains(r.err, "invalid PNG") {
		t.Errorf("got %+v", r)
	}
	if _, err := os.Stat(bad); err == nil {
		t.Error("invalid PNG was saved")
	}
}

func TestVNC(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	if r := runArgon(dir, "", "machine", "vnc", "off"); r.code != 1 || !strings.Contains(r.err, "is not running") {
		t.Errorf("stopped machine: %+v", r)
	}
	c, err := client.Dial(client.Options{Socket: client.SocketPath(dir)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	socket := filepath.Join(t.TempDir(), "web.vnc")
	for network, at := range map[string]string{"tcp": "127.0.0.1:0", "unix": socket} {
		t.Run(network, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			ln, hint, err := machine.ListenForViewer(ctx, at)
			if err != nil || !strings.HasPrefix(hint, "vncviewer ") {
				t.Fatal(hint, err)
			}
			if st, err := os.Stat(socket); network == "unix" && (err != nil || st.Mode().Perm() != 0o600) {
				t.Errorf("stat socket: %v, %v", st, err)
			}
			served := make(chan error, 1)
			go func() {
				served <- machine.ServeViewers(ctx, ln, func(ctx context.Context, conn net.Conn) {
					if err := machine.ProxyDisplay(ctx, c, "web", conn); err != nil {
						t.Error(err)
					}
				})
			}()
			viewer, err := net.Dial(network, ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(viewer, "hello"); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, len("RFB 003.008\nhello"))
			if _, err := io.ReadFull(viewer, got); err != nil || string(got) != "RFB 003.008\nhello" {
				t.Errorf("got %q, %v", got, err)
			}
			_, _ = io.WriteString(viewer, "bye")
			if _, err := viewer.Read(got); !errors.Is(err, io.EOF) {
				t.Errorf("read after the display closed: %v, want EOF", err)
			}
			_ = viewer.Close()
			cancel()
			if err := <-served; err != nil {
				t.Error(err)
			}
			_ = ln.Close()
			if _, err := os.Stat(socket); network == "unix" && err == nil {
				t.Error("socket was not removed")
			}
		})
	}
}
