package xen

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"image"
	"image/png"
	"io"
	"time"

	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// hvmGuest is a guest with an emulated PC. PV and PVH domains have no screen.
type hvmGuest struct{ *guest }

// Display implements hypervisor.Screen.
func (g hvmGuest) Display(ctx context.Context) (io.ReadWriteCloser, error) {
	conn, err := nofollow.Dial(ctx, xl.DisplaySocket(g.dir))
	if err != nil {
		return nil, fmt.Errorf("guest %s: connect to the display: %w", g.id, err)
	}
	return conn, nil
}

const (
	screenshotTimeout = 30 * time.Second
	// maxScreenPixels limits the memory that a compromised device model can make the daemon allocate.
	maxScreenPixels = 4096 * 4096
)

// Screenshot implements hypervisor.Screen. It uses VNC, because the device model cannot write files.
func (g hvmGuest) Screenshot(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, screenshotTimeout)
	defer cancel()
	g.screenshot.Lock()
	defer g.screenshot.Unlock()
	conn, err := g.Display(ctx)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	c := &vncClient{conn: conn}
	screen := c.readScreen(c.handshake())
	if c.err != nil {
		return nil, fmt.Errorf("guest %s: read the screen: %w", g.id, c.err)
	}
	var out bytes.Buffer
	err = png.Encode(&out, screen)
	return out.Bytes(), err
}

// vncClient reads one frame from a VNC server without a password (RFC 6143). After the first error,
// its methods do nothing.
type vncClient struct {
	conn io.ReadWriter
	err  error
}

type vncRectangle struct{ X, Y, Width, Height uint16 }

func (r vncRectangle) bounds() image.Rectangle {
	return image.Rect(0, 0, int(r.Width), int(r.Height)).Add(image.Pt(int(r.X), int(r.Y)))
}

func (c *vncClient) read(values ...any) {
	for i := 0; i < len(values) && c.err == nil; i++ {
		c.err = binary.Read(c.conn, binary.BigEndian, values[i])
	}
}

func (c *vncClient) write(values ...any) {
	for i := 0; i < len(values) && c.err == nil; i++ {
		c.err = binary.Write(c.conn, binary.BigEndian, values[i])
	}
}

func (c *vncClient) require(ok bool) bool {
	if !ok && c.err == nil {
		c.err = errors.New("unexpected VNC message")
	}
	return c.err == nil
}

// handshake opens a shared session, selects the pixel format of image.RGBA, and returns the screen.
func (c *vncClient) handshake() (screen vncRectangle) {
	const version, securityNone, shared = "RFB 003.003\n", 1, uint8(1)
	var security, nameLength uint32
	c.read(make([]byte, len(version)))
	c.write([]byte(version))
	c.read(&security)
	c.require(security == securityNone)
	c.write(shared)
	c.read(&screen.Width, &screen.Height, make([]byte, 16), &nameLength)
	if c.require(nameLength <= 1024 && int(screen.Width)*int(screen.Height) <= maxScreenPixels) {
		c.read(make([]byte, nameLength))
	}
	c.write([]byte{0, 0, 0, 0, 32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0}) // SetPixelFormat
	return screen
}

// readScreen requests the whole screen in the raw encoding.
func (c *vncClient) readScreen(screen vncRectangle) *image.RGBA {
	var messageType, rectangles uint16
	c.write([]byte{3, 0}, screen) // FramebufferUpdateRequest
	c.read(&messageType, &rectangles)
	if !c.require(messageType == 0) {
		return nil
	}
	picture := image.NewRGBA(screen.bounds())
	for range rectangles {
		var r vncRectangle
		var encoding int32
		c.read(&r, &encoding)
		if !c.require(encoding == 0 && !r.bounds().Empty() && r.bounds().In(picture.Rect)) {
			return nil
		}
		for y := range int(r.Height) {
			c.read(picture.Pix[picture.PixOffset(int(r.X), int(r.Y)+y):][:4*int(r.Width)])
		}
	}
	for alpha := 3; alpha < len(picture.Pix); alpha += 4 {
		picture.Pix[alpha] = 0xff
	}
	return picture
}
