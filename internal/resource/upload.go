package resource

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/image"
)

// This file reads streamed data, reports the progress of transfers, and limits concurrent imports.

// upload is a message in an import stream. It carries either a header or data.
type upload[H any] interface {
	GetHeader() *H
	GetData() []byte
}

// ChunkReader is an io.Reader for data that arrives in messages.
type ChunkReader struct {
	// Next returns the data of the next message, which may be empty.
	Next func() ([]byte, error)
	rest []byte
}

// Read implements io.Reader. It returns the errors of Next.
func (r *ChunkReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		data, err := r.Next()
		if err != nil {
			return 0, err
		}
		r.rest = data
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// UploadReader reads the data that follows the header in an import stream.
func UploadReader[H any, M upload[H]](receive func() (M, error)) io.Reader {
	return &ChunkReader{Next: func() ([]byte, error) {
		m, err := receive()
		if err != nil {
			return nil, UnwrapEOF(err)
		}
		if m.GetHeader() != nil {
			return nil, Invalidf("import stream has more than one header")
		}
		return m.GetData(), nil
	}}
}

// UnwrapEOF converts a stream error to an io.Reader error. Connect wraps io.EOF at the end of the
// request stream, but decompressors compare errors to io.EOF directly.
func UnwrapEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.EOF
	}
	return err
}

// ThrottleProgress returns a function that sends progress on each phase change, and otherwise at
// most once per ProgressInterval. It ignores send errors, because a broken stream is detected when
// the data is transferred.
func ThrottleProgress(send func(image.Progress) error) func(image.Progress) {
	var last time.Time
	var phase string
	return func(g image.Progress) {
		if g.Phase == phase && time.Since(last) < ProgressInterval {
			return
		}
		last, phase = time.Now(), g.Phase
		_ = send(g)
	}
}

// ProgressInterval bounds how often an import or an export reports its progress.
const ProgressInterval = 200 * time.Millisecond

// maxTenantTransfers limits the concurrent imports, and the concurrent exports, of one project on one server. A small
// compressed file can make an import hold a decompression window of 128 MiB, and an export from Ceph runs two processes.
const maxTenantTransfers = 8

// BeginImport counts an import toward the project's limit until end is called. Cluster admins have no limit.
func (env *Env) BeginImport(ctx context.Context) (end func(), err error) {
	return env.beginTransfer(ctx, env.Imports, maxTenantTransfers, "imports")
}

// BeginExport is like BeginImport, for an export.
func (env *Env) BeginExport(ctx context.Context) (end func(), err error) {
	return env.beginTransfer(ctx, env.Exports, maxTenantTransfers, "exports")
}

// BeginRegistryCall is like BeginImport, for a login or a lookup at a registry. Each can buffer a response of 4 MiB.
func (env *Env) BeginRegistryCall(ctx context.Context) (end func(), err error) {
	const limit = 32
	return env.beginTransfer(ctx, env.RegistryCalls, limit, "calls to registries")
}

func (env *Env) beginTransfer(ctx context.Context, open *peerlimit.Counter, limit int, what string) (end func(), err error) {
	if open == nil || IsClusterAdmin(ctx, env.CachedState(ctx)) {
		return func() {}, nil
	}
	project := record.ProjectName(ProjectFrom(ctx))
	if !open.Acquire(project, 1, limit) {
		return nil, Errorf(ReasonTooMany, "project %s: too many %s in progress on this server (limit %d)",
			project, what, limit)
	}
	return func() { open.Release(project, 1) }, nil
}
