package support

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"iter"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// idleTimeout is how long a server may send nothing before it is skipped.
	idleTimeout = 20 * time.Second
	// maxServerBytes limits the size of one server's diagnostics. A limit is needed because each
	// file is buffered in memory, and the server that sends it may be compromised.
	maxServerBytes = 256 * resource.MiB
	// chunkSize is the largest amount of archive data in one response.
	chunkSize = 256 << 10
)

type response = argonv1.GetSupportBundleResponse

// Collector collects support bundles.
type Collector struct {
	// ClusterStatus returns the status of the cluster.
	ClusterStatus func(context.Context) (*argonv1.StatusResponse, error)
	// Diagnose streams the redacted diagnostics of one server.
	Diagnose func(context.Context, *argonv1.DiagnoseRequest, resource.Sender[argonv1.DiagnoseResponse]) error
	Now      func() time.Time
}

// GetSupportBundle streams a support bundle. A server that fails is listed as missing.
func (c Collector) GetSupportBundle(ctx context.Context, req *argonv1.GetSupportBundleRequest, stream resource.Sender[response]) error {
	dir := cmp.Or(req.GetDirectory(), "argon-support")
	if err := resource.CheckName("directory", dir); err != nil {
		return err
	}
	status, err := c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	text, err := protojson.MarshalOptions{Multiline: true}.Marshal(redact.Message(status))
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(chunkWriter{stream}, chunkSize)
	b := NewBundle(out, dir, c.Now())
	if err := b.Add("status.json", text); err != nil {
		return err
	}
	local := cmp.Or(status.GetServer().GetMeta().GetName(), "this-server")
	if err := c.addServer(ctx, b, stream, local, &argonv1.DiagnoseRequest{Records: true}); err != nil {
		return err
	}
	for _, v := range status.GetServers() {
		if name := v.GetServer().GetMeta().GetName(); name != local {
			if err := c.addServer(ctx, b, stream, name, &argonv1.DiagnoseRequest{Server: name}); err != nil {
				return err
			}
		}
	}
	if err := b.Close(); err != nil {
		return err
	}
	return out.Flush()
}

// addServer adds the diagnostics of one server. It returns an error only if the caller is gone.
func (c Collector) addServer(
	ctx context.Context, b *Bundle, stream resource.Sender[response], server string, req *argonv1.DiagnoseRequest,
) error {
	if err := stream.Send(&response{Progress: "server " + server}); err != nil {
		return err
	}
	var file string
	var data []byte
	flush := func() error {
		if file == "" {
			return nil
		}
		return b.Add(archivePath(server, file, req.GetRecords()), data)
	}
	for m, err := range c.diagnostics(ctx, req) {
		if err != nil {
			sendErr := stream.Send(&response{Missing: b.AddMissing("server "+server, err.Error())})
			return cmp.Or(ctx.Err(), sendErr, flush())
		}
		if m.GetFile() != file {
			if err := flush(); err != nil {
				return err
			}
			if err := stream.Send(&response{Progress: "server " + server + ": " + m.GetFile()}); err != nil {
				return err
			}
			file, data = m.GetFile(), nil
		}
		data = append(data, m.GetData()...)
		if m.GetProblem() != "" {
			if err := stream.Send(&response{Missing: b.AddMissing(archivePath(server, file, req.GetRecords()),
				m.GetProblem())}); err != nil {
				return err
			}
		}
	}
	return flush()
}

// diagnostics yields a server's messages, and then an error if they are incomplete. Diagnose runs
// in its own goroutine, so that a deadlock in the local daemon cannot block the bundle.
func (c Collector) diagnostics(ctx context.Context, req *argonv1.DiagnoseRequest) iter.Seq2[*argonv1.DiagnoseResponse, error] {
	return func(yield func(*argonv1.DiagnoseResponse, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		messages, done := make(chan *argonv1.DiagnoseResponse), make(chan error, 1)
		go func() {
			done <- panics.Catch(func() error { return c.Diagnose(ctx, req, channelSender{ctx, messages}) })
		}()
		for total := 0; ; {
			select {
			case m := <-messages:
				if total += proto.Size(m); total > maxServerBytes {
					yield(nil, fmt.Errorf("diagnostics exceed %d MiB", maxServerBytes/resource.MiB))
					return
				}
				if !yield(m, nil) {
					return
				}
			case err := <-done:
				if err != nil {
					yield(nil, err)
				}
				return
			case <-time.After(idleTimeout):
				yield(nil, fmt.Errorf("no data received for %v", idleTimeout))
				return
			}
		}
	}
}

// archivePath returns the path in the archive for a file that a server sent. Files under records/
// describe the whole cluster. They go at the top level of the archive only if the records flag is
// set, which means that they were requested from this server. The file name is untrusted, so it is
// cleaned to prevent path traversal.
func archivePath(server, file string, records bool) string {
	file = strings.ReplaceAll(file, "\x00", "?") // tar cannot encode NUL
	file = strings.TrimPrefix(path.Clean("/"+file), "/")
	if records && strings.HasPrefix(file, "records/") {
		return file
	}
	return path.Join("servers", server, file)
}

// channelSender passes messages to another goroutine until ctx is done.
type channelSender struct {
	ctx context.Context
	to  chan<- *argonv1.DiagnoseResponse
}

func (s channelSender) Send(m *argonv1.DiagnoseResponse) error {
	select {
	case s.to <- proto.CloneOf(m): // the caller reuses its buffer
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// chunkWriter sends the bytes written to it as archive data.
type chunkWriter struct{ stream resource.Sender[response] }

func (w chunkWriter) Write(p []byte) (n int, err error) {
	for chunk := range slices.Chunk(p, chunkSize) {
		if err := w.stream.Send(&response{Data: chunk}); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}
