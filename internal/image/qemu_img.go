package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/host/sandbox"
)

// An operand represents a disk on qemu-img's command line. Calling the function grants a sandbox
// access to the disk, and returns the argument that names the disk inside the sandbox.
type operand func(context.Context, *sandbox.Sandbox) (string, error)

// input returns an operand, in --image-opts syntax, for one disk in the received file. QEMU never
// probes the format, and sees only that disk's byte range.
func (g *Received) input(d disk) operand {
	return func(_ context.Context, box *sandbox.Sandbox) (string, error) {
		size := d.size
		if d.format == QCOW2 { // the only format that may end within a sector
			size = wholeSectors(size)
		}
		path, err := box.Input(g.file.Name())
		return fmt.Sprintf("driver=%s,file.driver=raw,file.offset=%d,file.size=%d,file.file.driver=file,file.file.filename=%s",
			d.format, d.off, size, path), err
	}
}

func inputFile(f *os.File) operand {
	return func(_ context.Context, box *sandbox.Sandbox) (string, error) { return box.Input(f.Name()) }
}

func outputFile(f *os.File) operand {
	return func(_ context.Context, box *sandbox.Sandbox) (string, error) { return box.Output(f.Name()) }
}

// nbdExport returns a qemu-img operand for an NBD export such as nbd+unix:///name?socket=path. The
// sandboxed qemu-img cannot open the socket, so it inherits an open connection instead.
func nbdExport(uri string) operand {
	return func(ctx context.Context, box *sandbox.Sandbox) (string, error) {
		u, err := url.Parse(uri)
		if err != nil {
			return "", err
		}
		conn, err := new(net.Dialer).DialContext(ctx, "unix", u.Query().Get("socket"))
		if err != nil {
			return "", fmt.Errorf("connect to the volume: %w", err)
		}
		defer conn.Close()
		f, err := conn.(*net.UnixConn).File()
		if err != nil {
			return "", fmt.Errorf("connect to the volume: %w", err)
		}
		options, err := json.Marshal(map[string]string{
			"file.driver": "nbd", "file.export": strings.TrimPrefix(u.Path, "/"),
			"file.server.type": "fd", "file.server.str": strconv.Itoa(box.Pass(f)),
		})
		return "json:" + string(options), err
	}
}

// qemuImg runs qemu-img in a sandbox and returns its output without the progress lines. If
// onPercent is not nil, qemuImg calls it with each progress percentage.
func (s *Store) qemuImg(ctx context.Context, args []string, disks []operand, onPercent func(float64)) (output []byte, err error) {
	box := sandbox.New()
	defer func() {
		if closeErr := box.Close(); closeErr != nil {
			err = errors.Join(err, closeErr)
		}
	}()
	for _, disk := range disks {
		arg, err := disk(ctx, box)
		if err != nil {
			return nil, err
		}
		args = append(args, arg)
	}
	cmd, out := box.Command(ctx, s.tool, args...), &limitedBuffer{}
	cmd.Stderr = out
	if onPercent == nil {
		cmd.Stdout = out
		err = cmd.Run()
	} else {
		err = runWithProgress(cmd, onPercent)
	}
	if ctx.Err() != nil {
		return out.data, ctx.Err()
	}
	return out.data, s.explainMissingTool(err)
}
