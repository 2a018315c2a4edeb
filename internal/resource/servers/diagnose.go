package servers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file collects a server's part of the `argon support` bundle.

const (
	// diagnoseChunkSize is the maximum number of file bytes in one message.
	diagnoseChunkSize = 256 << 10
	// diagnosedEvents is the number of recent events to include, and eventsTimeout bounds the time
	// to read them.
	diagnosedEvents = 1000
	eventsTimeout   = 5 * time.Second
)

// diagnosticFile writes one file of a server's support bundle.
type diagnosticFile struct {
	name  string
	write func(context.Context, io.Writer) error
}

// Diagnose streams a server's diagnostic files. A failure to produce one file does not affect the
// others.
func (s Host) Diagnose(ctx context.Context, req *argonv1.DiagnoseRequest, stream resource.Sender[argonv1.DiagnoseResponse]) error {
	remote, env, err := s.remoteServer(ctx, req.GetServer())
	if err != nil {
		return err
	}
	if remote != nil {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		servers, err := env.Peers.Servers(remote.GetMeta().GetId())
		if err != nil {
			return err
		}
		files, err := servers.Diagnose(ctx, req)
		return resource.CopyResponses(files, err, stream.Send)
	}
	files := []diagnosticFile{
		{"about.json", s.writeAbout},
		{"argon.log", s.writeLog},
		{"metrics.txt", s.WriteMetrics},
		{"goroutines.txt", func(_ context.Context, w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 2) }},
		{"heap.pprof", func(_ context.Context, w io.Writer) error { return pprof.Lookup("heap").WriteTo(w, 0) }},
	}
	if env := s.Local.Env(); env != nil && req.GetRecords() {
		files = append(files, recordFiles(env)...)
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

// fileStream is a writer that sends its data as chunks of a file.
type fileStream struct {
	file   string
	send   func(*argonv1.DiagnoseResponse) error
	rest   []byte
	failed error // set once sending has failed
}

// Write implements io.Writer.
func (p *fileStream) Write(b []byte) (int, error) {
	if p.rest = append(p.rest, b...); len(p.rest) >= diagnoseChunkSize && p.failed == nil {
		for piece := range slices.Chunk(p.rest, diagnoseChunkSize) {
			if p.failed = p.send(&argonv1.DiagnoseResponse{File: p.file, Data: piece}); p.failed != nil {
				break
			}
		}
		p.rest = p.rest[:0]
	}
	return len(b), p.failed
}

// description is the content of about.json.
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

func (s Host) writeAbout(_ context.Context, w io.Writer) error {
	var host unix.Utsname
	var now unix.Sysinfo_t
	if err := errors.Join(unix.Uname(&host), unix.Sysinfo(&now)); err != nil {
		return fmt.Errorf("query host information: %w", err)
	}
	a := description{
		Version: s.Local.Version(), Time: time.Now().Format(time.RFC3339), Command: os.Args, Go: runtime.Version(),
		Kernel: unix.ByteSliceToString(host.Release[:]) + " " + unix.ByteSliceToString(host.Machine[:]),
		CPUs:   runtime.NumCPU(), FreeBytes: now.Freeram * uint64(now.Unit),
	}
	state, detail := s.Local.Condition()
	a.State, a.Detail = state.String(), detail
	text, err := json.MarshalIndent(a, "", "  ")
	if err != nil {
		return err
	}
	_, err = w.Write(append(logfile.Redact(text), '\n'))
	return err
}

func (s Host) writeLog(ctx context.Context, w io.Writer) error {
	return logfile.Read(ctx, s.Local.LogDir(), logfile.Query{}, func(line string) error {
		_, err := fmt.Fprintf(w, "%s\n", logfile.Redact([]byte(line)))
		return err
	})
}

// recordFiles returns the support bundle files that hold the cluster's records, one JSON object per
// line. It reads this server's cached copy of the catalog rather than etcd, because a stale cache
// may be the fault under investigation.
func recordFiles(env *resource.Env) []diagnosticFile {
	st := env.View.State()
	return []diagnosticFile{
		{"records/cluster.json", func(_ context.Context, w io.Writer) error { return writeRecord(w, st.Cluster) }},
		recordFile("servers", resource.SortedRecords(&st.Servers)),
		recordFile("images", resource.SortedRecords(&st.Images)),
		recordFile("volumes", resource.SortedRecords(&st.Volumes)),
		recordFile("machines", resource.SortedRecords(&st.Machines)),
		recordFile("checkpoints", resource.SortedRecords(&st.Checkpoints)),
		{"records/events.json", func(ctx context.Context, w io.Writer) error { return writeEvents(ctx, env, w) }},
	}
}

func recordFile[M proto.Message](kind string, records []M) diagnosticFile {
	return diagnosticFile{"records/" + kind + ".json", func(_ context.Context, w io.Writer) error {
		for _, r := range records {
			if err := writeRecord(w, r); err != nil {
				return err
			}
		}
		return nil
	}}
}

func writeEvents(ctx context.Context, env *resource.Env, w io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
	defer cancel()
	events, err := env.Store.Events.List(ctx, diagnosedEvents, catalog.EventFilter{})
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

// writeRecord writes a redacted record as one line of JSON.
func writeRecord(w io.Writer, m proto.Message) error {
	text, err := protojson.Marshal(redact.Message(m))
	if err != nil {
		return fmt.Errorf("encode catalog record: %w", err)
	}
	_, err = w.Write(append(text, '\n'))
	return err
}
