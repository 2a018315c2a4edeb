package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// This file: what `argon support` gathers of a server.

const (
	// diagnosePiece is how much of a file one message carries, in bytes.
	diagnosePiece = 256 << 10
	// diagnosedEvents is how many of the last events are handed over, and
	// eventsTimeout how long the catalog may take for them.
	diagnosedEvents = 1000
	eventsTimeout   = 5 * time.Second
)

// diagnosis writes one file of what is told of a server.
type diagnosis struct {
	name  string
	write func(context.Context, io.Writer) error
}

// Diagnose implements the service. A file that can't be had does not keep the others
// back.
func (s serverService) Diagnose(ctx context.Context, req *connect.Request[argonv1.DiagnoseRequest], stream *connect.ServerStream[argonv1.DiagnoseResponse]) error {
	there, err := s.elsewhere(req.Msg.GetServer(), req.Header())
	if err != nil {
		return err
	}
	if there != nil {
		return s.diagnoseThere(ctx, there, req.Msg, stream)
	}
	files := []diagnosis{
		{"about.json", s.writeAbout},
		{"argon.log", s.writeLog},
		{"metrics.txt", s.writeMetrics},
		{"goroutines.txt", func(_ context.Context, w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 2) }},
		{"heap.pprof", func(_ context.Context, w io.Writer) error { return pprof.Lookup("heap").WriteTo(w, 0) }},
	}
	if p := s.local.Parts(); p != nil && req.Msg.GetRecords() {
		files = append(files, recordFiles(p)...)
	}
	for _, f := range files {
		out := &fileStream{file: f.name, send: stream.Send}
		err := f.write(ctx, out)
		if out.failed != nil {
			return out.failed
		}
		last := &argonv1.DiagnoseResponse{File: f.name, Data: out.rest}
		if err != nil {
			last.Problem = err.Error()
		}
		if err := stream.Send(last); err != nil {
			return err
		}
	}
	return nil
}

func (s serverService) diagnoseThere(ctx context.Context, there *argonv1.Server, m *argonv1.DiagnoseRequest, stream *connect.ServerStream[argonv1.DiagnoseResponse]) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := s.parts()
	if err != nil {
		return err
	}
	servers, err := p.Peers.Servers(there.GetMeta().GetId())
	if err != nil {
		return err
	}
	files, err := servers.Diagnose(ctx, handedOn(p, m))
	return pass(files, err, stream.Send)
}

// fileStream sends what is written to it as the pieces of a file.
type fileStream struct {
	file   string
	send   func(*argonv1.DiagnoseResponse) error
	rest   []byte
	failed error // the caller is gone
}

// Write implements io.Writer.
func (p *fileStream) Write(b []byte) (int, error) {
	if p.rest = append(p.rest, b...); len(p.rest) >= diagnosePiece && p.failed == nil {
		for piece := range slices.Chunk(p.rest, diagnosePiece) {
			if p.failed = p.send(&argonv1.DiagnoseResponse{File: p.file, Data: piece}); p.failed != nil {
				break
			}
		}
		p.rest = p.rest[:0]
	}
	return len(b), p.failed
}

// description is what a server says of itself.
type description struct {
	Version   string   `json:"version"`
	State     string   `json:"state"`
	Detail    string   `json:"detail,omitempty"`
	Time      string   `json:"time"`
	Command   []string `json:"command"`
	Go        string   `json:"go"`
	Kernel    string   `json:"kernel"`
	CPUs      int      `json:"cpus"`
	FreeBytes uint64   `json:"free_memory_bytes"`
}

func (s serverService) writeAbout(_ context.Context, w io.Writer) error {
	var host unix.Utsname
	var now unix.Sysinfo_t
	if err := errors.Join(unix.Uname(&host), unix.Sysinfo(&now)); err != nil {
		return fmt.Errorf("asking the kernel about the host: %w", err)
	}
	a := description{
		Version: s.local.Version(), Time: time.Now().Format(time.RFC3339), Command: os.Args, Go: runtime.Version(),
		Kernel: unix.ByteSliceToString(host.Release[:]) + " " + unix.ByteSliceToString(host.Machine[:]),
		CPUs:   runtime.NumCPU(), FreeBytes: now.Freeram * uint64(now.Unit),
	}
	state, detail := s.local.Condition()
	a.State, a.Detail = state.String(), detail
	text, err := json.MarshalIndent(a, "", "  ")
	if err != nil {
		return err
	}
	_, err = w.Write(append(logfile.WithoutKeys(text), '\n'))
	return err
}

func (s serverService) writeLog(ctx context.Context, w io.Writer) error {
	return logfile.Read(ctx, s.local.LogDir(), logfile.Query{}, func(line string) error {
		_, err := fmt.Fprintf(w, "%s\n", logfile.WithoutKeys([]byte(line)))
		return err
	})
}

// writeMetrics has the handler of scrapes write into a file.
func (s serverService) writeMetrics(ctx context.Context, w io.Writer) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, metricsPath, nil)
	if err != nil {
		return err
	}
	answer := &fileResponse{Writer: w, header: http.Header{}, code: http.StatusOK}
	s.local.Metrics().ServeHTTP(answer, r)
	if answer.code != http.StatusOK {
		return fmt.Errorf("the server answers %s", http.StatusText(answer.code))
	}
	return nil
}

// fileResponse is an http.ResponseWriter.
type fileResponse struct {
	io.Writer
	header http.Header
	code   int
}

func (r *fileResponse) Header() http.Header  { return r.header }
func (r *fileResponse) WriteHeader(code int) { r.code = code }

// recordFiles are the cluster's records, one JSON object a line, as this server knows
// them: that it is behind may be the fault.
func recordFiles(p *Parts) []diagnosis {
	st := p.View.State()
	return []diagnosis{
		{"records/cluster.json", func(_ context.Context, w io.Writer) error { return writeRecord(w, st.Cluster) }},
		recordFile("servers", sorted(&st.Servers)),
		recordFile("images", sorted(&st.Images)),
		recordFile("volumes", sorted(&st.Volumes)),
		recordFile("machines", sorted(&st.Machines)),
		recordFile("checkpoints", sorted(&st.Checkpoints)),
		{"records/events.json", func(ctx context.Context, w io.Writer) error { return writeEvents(ctx, p, w) }},
	}
}

func recordFile[M proto.Message](kind string, records []M) diagnosis {
	return diagnosis{"records/" + kind + ".json", func(_ context.Context, w io.Writer) error {
		for _, r := range records {
			if err := writeRecord(w, r); err != nil {
				return err
			}
		}
		return nil
	}}
}

func writeEvents(ctx context.Context, p *Parts, w io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
	defer cancel()
	events, err := p.Store.Events.List(ctx, diagnosedEvents, catalog.EventFilter{})
	if err != nil {
		return err
	}
	for _, e := range events {
		if err := writeRecord(w, e); err != nil {
			return err
		}
	}
	return nil
}

// writeRecord writes one line.
func writeRecord(w io.Writer, m proto.Message) error {
	text, err := protojson.Marshal(redact.Message(m))
	if err != nil {
		return fmt.Errorf("writing a record: %w", err)
	}
	_, err = w.Write(append(text, '\n'))
	return err
}
