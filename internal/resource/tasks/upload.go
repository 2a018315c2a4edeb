package tasks

import (
	"cmp"
	"context"
	"strconv"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
)

// These constants limit the uploads in progress on one server.
const (
	maxUploads        = 64
	maxUploadsPerUser = 4
)

// upload is an image import that outlives the requests that feed it.
type upload struct {
	user, project string
	pipe          *chunkPipe
}

// uploader identifies the caller across sessions. A new user with a reused name is someone else.
func uploader(ctx context.Context, env *resource.Env) string {
	return cmp.Or(resource.UserOf(env.View.State(), resource.CallerFrom(ctx)).GetMeta().GetId(), env.CallerName(ctx))
}

// CreateUpload starts an image import. It returns once the import is ready for data, so that a bad
// header fails this call.
func (s Service) CreateUpload(ctx context.Context, req *argonv1.CreateUploadRequest) (*argonv1.CreateUploadResponse, error) {
	header := req.GetHeader()
	if header.GetSizeBytes() == 0 || header.GetUrl() != "" {
		return nil, resource.Invalidf("an upload requires the size of the file, and takes no URL")
	}
	importing, abort := context.WithCancel(context.WithoutCancel(ctx))
	stream := &uploadStream{
		ctx:    importing,
		header: &argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}},
		pipe:   newChunkPipe(header.GetSizeBytes()),
		call:   s.Recorder.attach(importing, s.Env, argonv1connect.TaskServiceCreateUploadProcedure, abort),
	}
	stream.call.task.Attempt = strconv.FormatUint(header.GetSizeBytes(), 10) // for endedUpload
	stream.call.describe(stream.header)
	err := s.startUpload(ctx, stream, abort)
	if err == nil {
		_, err = stream.pipe.write(ctx, 0, nil)
	}
	if err != nil {
		abort()
		return nil, err
	}
	<-stream.call.announced // The caller may ask for the task next.
	return &argonv1.CreateUploadResponse{Task: stream.call.snapshot(), ChunkBytes: chunkBytes}, nil
}

// startUpload runs an import in the background. The upload stays registered until its outcome is in
// the catalog.
func (s Service) startUpload(ctx context.Context, stream *uploadStream, abort func()) error {
	t := stream.call.snapshot()
	name := t.GetMeta().GetName()
	if err := s.Recorder.addUpload(name,
		&upload{user: uploader(ctx, s.Env), project: resource.ProjectFrom(ctx), pipe: stream.pipe}); err != nil {
		return err
	}
	started := s.Recorder.spawn(t, func(lifetime context.Context) {
		defer s.Recorder.removeUpload(name)
		var importing sync.WaitGroup
		importing.Go(func() {
			err := panics.Catch(func() error { return images.Service{Env: s.Env}.ImportImage(stream.ctx, stream) })
			stream.pipe.close(stream.call.Finish(err))
		})
		stream.call.record(lifetime)
		abort()
		importing.Wait()
	})
	if !started {
		s.Recorder.removeUpload(name)
		return resource.Errorf(resource.ReasonUnavailable, "the server is stopping or has too many running tasks: try again")
	}
	return nil
}

// WriteUpload appends a chunk to an upload, and reports where to continue. The upload's task reports
// the result of the import.
func (s Service) WriteUpload(ctx context.Context, req *argonv1.WriteUploadRequest) (*argonv1.WriteUploadResponse, error) {
	var offset uint64
	var err error
	switch u := s.Recorder.upload(req.GetName()); {
	case u == nil:
		offset, err = s.endedUpload(ctx, req.GetName())
	case u.user != uploader(ctx, s.Env) || u.project != resource.ProjectFrom(ctx):
		err = resource.NotFound(catalog.KindTask, req.GetName())
	default:
		offset, err = u.pipe.write(ctx, req.GetOffset(), req.GetData())
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.WriteUploadResponse{Offset: offset}, nil
}

// endedUpload answers for an upload that is not in progress on this server. If the import has
// succeeded, the response to the last chunk may have been lost, so it returns the size.
func (s Service) endedUpload(ctx context.Context, name string) (uint64, error) {
	st, t, err := s.find(ctx, name)
	switch {
	case err != nil:
		return 0, err
	case t.GetProcedure() != argonv1connect.TaskServiceCreateUploadProcedure || !st.Owns(t) || t.GetStartedBy() != s.Env.CallerName(ctx):
		return 0, resource.NotFound(catalog.KindTask, name)
	case t.GetState() == succeeded:
		return strconv.ParseUint(t.GetAttempt(), 10, 64)
	case t.GetState() == running && t.GetRunner().GetServerId() != s.Env.ServerID:
		return 0, resource.Errorf(resource.ReasonUnsuitable,
			"upload %s is on server %s: continue it there, or start again",
			name, resource.ServerName(st, t.GetRunner().GetServerId()))
	}
	return 0, resource.Errorf(resource.ReasonNotRunning, "upload %s has ended: %s", name, cmp.Or(t.GetResult(), "the daemon restarted"))
}

func (r *Recorder) addUpload(name string, u *upload) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	own := 0
	for _, other := range r.uploads {
		if other.user == u.user {
			own++
		}
	}
	if own >= maxUploadsPerUser || len(r.uploads) >= maxUploads {
		return resource.Errorf(resource.ReasonTooMany,
			"too many uploads in progress (at most %d per user and %d per server): finish or cancel an upload first",
			maxUploadsPerUser, maxUploads)
	}
	r.uploads[name] = u
	return nil
}

func (r *Recorder) upload(name string) *upload {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.uploads[name]
}

func (r *Recorder) removeUpload(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.uploads, name)
}

// uploadStream presents an upload as the stream of an ImportImage call.
type uploadStream struct {
	ctx context.Context
	// header is nil once it has been received.
	header *argonv1.ImportImageRequest
	pipe   *chunkPipe
	call   *attachedCall
}

func (s *uploadStream) Receive() (*argonv1.ImportImageRequest, error) {
	if header := s.header; header != nil {
		s.header = nil
		return header, nil
	}
	data, err := s.pipe.read(s.ctx)
	if err != nil {
		return nil, err
	}
	return &argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Data{Data: data}}, nil
}

func (s *uploadStream) Send(res *argonv1.ImportImageResponse) error {
	s.call.Sent(res)
	return nil
}
