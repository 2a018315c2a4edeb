package qemu

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"io"
	"os"
	"time"
)

const (
	// screenTimeout bounds how long a screenshot may take.
	screenTimeout = 10 * time.Second
	// maxScreen limits the size of a screenshot file, in bytes. The largest framebuffer that fits
	// in the guest's video memory is 16 MiB.
	maxScreen = 64 << 20
	// maxPixels limits the width and height of a screenshot.
	maxPixels = 16384
)

// Display implements hypervisor.Screen.
func (g *guest) Display(ctx context.Context) (io.ReadWriteCloser, error) {
	conn, err := dial(ctx, displaySocket(g.dir), g.pid)
	if errors.Is(err, os.ErrNotExist) {
		err = cmp.Or(g.checkScreen(ctx), err)
	}
	if err != nil {
		return nil, fmt.Errorf("open display of guest %s: %w", g.id, err)
	}
	return conn, nil
}

// Screenshot implements hypervisor.Screen. QEMU can write PNG since version 7.1.
func (g *guest) Screenshot(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, screenTimeout)
	defer cancel()
	if err := g.checkScreen(ctx); err != nil {
		return nil, err
	}
	select {
	case g.screen <- struct{}{}:
		defer func() { <-g.screen }()
	case <-ctx.Done():
		return nil, fmt.Errorf("take screenshot of guest %s: %w", g.id, ctx.Err())
	}
	path := screenFile(g.dir)
	defer os.Remove(path)
	err := g.monitor.executeWith(ctx, "screendump", map[string]string{"filename": path, "format": "png"}, nil)
	if err != nil {
		err = g.monitor.executeWith(ctx, "screendump", map[string]string{"filename": path}, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("take screenshot of guest %s: %w", g.id, err)
	}
	data, err := readUntrusted(path, maxScreen)
	if err != nil {
		return nil, fmt.Errorf("read screenshot of guest %s: %w", g.id, err)
	}
	return asPNG(data)
}

// asPNG returns a screenshot as PNG, converting it from the PPM format of older QEMU versions if
// necessary.
func asPNG(data []byte) ([]byte, error) {
	if bytes.HasPrefix(data, []byte("\x89PNG")) {
		return data, nil
	}
	picture, err := readPPM(data)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	if err := png.Encode(&out, picture); err != nil {
		return nil, fmt.Errorf("encode PNG: %w", err)
	}
	return out.Bytes(), nil
}

// readPPM reads a binary portable pixmap as QEMU writes it.
func readPPM(data []byte) (image.Image, error) {
	var width, height, maxValue int
	if _, err := fmt.Fscanf(bytes.NewReader(data[:min(len(data), 64)]), "P6\n%d %d\n%d\n", &width, &height, &maxValue); err != nil {
		return nil, errors.New("QEMU's screenshot is neither PNG nor PPM")
	}
	head := len(fmt.Sprintf("P6\n%d %d\n%d\n", width, height, maxValue))
	if width < 1 || height < 1 || width > maxPixels || height > maxPixels || maxValue != 255 || head+width*height*3 > len(data) {
		return nil, fmt.Errorf("QEMU's screenshot is truncated or invalid: %dx%d in %d bytes", width, height, len(data))
	}
	pixels := data[head:]
	picture := image.NewNRGBA(image.Rect(0, 0, width, height))
	for i := range width * height {
		p := pixels[3*i:]
		picture.SetNRGBA(i%width, i/width, color.NRGBA{p[0], p[1], p[2], 255})
	}
	return picture, nil
}
