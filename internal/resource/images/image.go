package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

var SHA256Pattern = regexp.MustCompile(`^[0-9a-fA-F]{64}$`)

// Service implements the operations on images.
type Service struct {
	Env *resource.Env
	// PendingLogins holds logins that are about to be stored, by host. Resolve tries them first, so
	// that a plan can both replace a password and detect a new image.
	PendingLogins map[string]image.Login
}

type importStream = resource.Stream[argonv1.ImportImageRequest, argonv1.ImportImageResponse]

// ImportImage stores an image on this server and records it in the catalog. It is replicated to
// other servers in the background. If the caller disconnects before the image is recorded, nothing
// is left behind.
func (s Service) ImportImage(ctx context.Context, stream importStream) error {
	header, err := receiveHeader(stream)
	if err != nil {
		return err
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	if st.Servers.Get(s.Env.ServerID).GetWitness() {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s is a witness and stores no images: import on another server",
			resource.Object{Kind: "server", Name: resource.ServerName(st, s.Env.ServerID)})
	}
	if _, ok := resource.ByName(&st.Images, header.GetName()); ok && !header.GetAutomatic() {
		return resource.AlreadyExists("image", header.GetName())
	}
	if err := resource.CheckStorageQuota(st, max(header.GetSizeBytes(), 1)); err != nil {
		return err
	}
	end, err := s.Env.BeginImport(ctx)
	if err != nil {
		return err
	}
	defer end()
	req := image.Request{
		URL: header.GetUrl(), Format: image.Format(header.GetFormat()),
		SHA256: header.GetSha256(), Size: int64(header.GetSizeBytes()), Name: header.GetName(),
		Architectures: record.ComputeArchitectures(st.Servers.Values()),
	}
	if a := header.GetArchitecture(); a != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
		req.Architectures = []argonv1.Architecture{a}
	}
	if fetch.IsCloudName(req.URL) {
		cloud, err := findCloudImage(st, header)
		if err != nil {
			return err
		}
		req.URL, req.ChecksumsURL, header.Architecture = cloud.GetUrl(), cloud.GetChecksumsUrl(), cloud.GetArchitecture()
	}
	if name, ok := strings.CutPrefix(req.URL, image.ClusterScheme); ok {
		file, err := openApp(ctx, s.Env, st, name)
		if err != nil {
			return err
		}
		defer file.Close()
		req.URL, req.Data = "", file
	} else if req.URL == "" {
		req.Data = resource.UploadReader[argonv1.ImportImageRequest_Header, *argonv1.ImportImageRequest](stream.Receive)
	}
	if req.Login, err = s.loginForURL(ctx, st, req.URL); err != nil {
		return err
	}
	id := catalog.NewID()
	staged, err := s.Env.Images.Import(ctx, id, req, resource.ThrottleProgress(func(g image.Progress) error {
		return stream.Send(&argonv1.ImportImageResponse{Phase: g.Phase, DoneBytes: uint64(g.Done), TotalBytes: uint64(g.Total)})
	}))
	if err != nil {
		return fmt.Errorf("import image %s: %w", header.GetName(), err)
	}
	if err := declareArchitecture(staged, header); err != nil {
		return errors.Join(err, staged.Discard())
	}
	if err := RecordImage(ctx, s.Env, id, header, staged, false); err != nil {
		return err
	}
	if st, err = s.Env.CurrentState(ctx); err != nil {
		return err
	}
	record := st.Images.Get(id)
	if record == nil {
		return resource.NotFound("image", header.GetName()) // removed concurrently
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "image", id, record.GetMeta().GetName(), "image-imported",
		"imported from "+record.GetSource())
	return stream.Send(&argonv1.ImportImageResponse{
		Phase: "done", DoneBytes: record.GetSizeBytes(), TotalBytes: record.GetSizeBytes(),
		Image: View(s.Env.CachedState(ctx), record),
	})
}

// declareArchitecture applies the architecture in an import's header, unless the image contradicts it.
func declareArchitecture(staged *image.Staged, header *argonv1.ImportImageRequest_Header) error {
	switch a := header.GetArchitecture(); {
	case a == argonv1.Architecture_ARCHITECTURE_UNSPECIFIED:
	case len(staged.Architectures) > 0 && !slices.Contains(staged.Architectures, a):
		return resource.Invalidf("image %s is for %s, not %s",
			header.GetName(), record.FormatArchitectures(staged.Architectures), record.FormatEnum(a))
	default:
		staged.Architectures = []argonv1.Architecture{a}
	}
	return nil
}

func receiveHeader(stream importStream) (*argonv1.ImportImageRequest_Header, error) {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	header := first.GetHeader()
	if header == nil {
		return nil, resource.Invalidf("import stream must start with the image header")
	}
	if err := resource.CheckName("image", header.GetName()); err != nil {
		return nil, err
	}
	if header.GetSha256() != "" && !SHA256Pattern.MatchString(header.GetSha256()) {
		return nil, resource.Invalidf("image %s: invalid SHA-256 checksum %q (want 64 hexadecimal digits)",
			header.GetName(), header.GetSha256())
	}
	if header.GetAutomatic() && !image.Format(header.GetFormat()).IsBuilt() {
		return nil, resource.Invalidf("image %s: only app images can be garbage-collected automatically", header.GetName())
	}
	if header.GetSizeBytes() > image.MaxSize {
		return nil, resource.Invalidf("image %s: size of %d bytes is too large", header.GetName(), header.GetSizeBytes())
	}
	return header, nil
}

// RecordImage creates the catalog record for an image whose data has been staged on this server. If
// that fails, it discards the staged data. The argument restricted marks the image as a project member's even if the
// caller is a cluster admin.
//
// If the outcome of the commit is unknown, RecordImage keeps the data, because a record without
// data would be worse than data without a record. The agent deletes such orphaned data at startup.
func RecordImage(
	ctx context.Context, env *resource.Env, id string, header *argonv1.ImportImageRequest_Header, staged *image.Staged, restricted bool,
) error {
	if err := ctx.Err(); err != nil {
		return errors.Join(err, staged.Discard())
	}
	ctx = context.WithoutCancel(ctx) // too late for the caller to cancel
	tried := false
	err := env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		tried = false
		name := catalog.FreeName(&st.Images, st.Project(), header.GetName())
		if name != header.GetName() && !header.GetAutomatic() {
			return resource.AlreadyExists("image", header.GetName())
		}
		i := &catalogv1.Image{
			Meta:          &argonv1.Meta{Id: id, Project: st.Project(), Name: name},
			SizeBytes:     uint64(staged.Size),
			Sha256:        staged.SHA256,
			SourceFormat:  string(staged.Format),
			Source:        fetch.Redact(cmp.Or(header.GetSource(), header.GetUrl())),
			Copies:        []*argonv1.ImageCopy{{ServerId: env.ServerID, Ready: true}},
			Hints:         MachineHints(staged.Hints),
			Architectures: staged.Architectures,
			Config:        staged.App.Config,
			SourceDigest:  staged.App.Digest,
			Automatic:     header.GetAutomatic(),
			Restricted:    restricted,
		}
		// An archive can claim any tag, so merely running one must not redirect other apps to it.
		if staged.Format == image.App && (!i.GetAutomatic() || wasPulled(i)) {
			moveTags(st, txn, i, staged.App.Tags...)
		}
		txn.Create(i)
		tried = true
		return nil
	})
	mayBeRecorded := tried && (resource.IsUnavailable(err) || errors.Is(err, catalog.ErrIndeterminate))
	if err != nil && !mayBeRecorded {
		return errors.Join(err, staged.Discard())
	}
	staged.Done()
	return err
}

// MachineHints converts an image's suggested machine settings to their API form. It returns nil if
// there are none.
func MachineHints(h image.Hints) *argonv1.MachineHints {
	if h == (image.Hints{}) {
		return nil
	}
	firmware, _ := record.ParseEnum[argonv1.Firmware](h.Firmware)
	return &argonv1.MachineHints{Cpus: uint32(h.CPUs), MemoryBytes: uint64(h.MemoryBytes), Firmware: firmware, Networks: uint32(h.Networks)}
}

// otherUsers returns the apps that run an image, and the checkpoints that need it as their kernel or initrd.
func otherUsers(st *catalog.State, i *catalogv1.Image) (users []schema.Object) {
	for app := range st.AppsFrom(i.GetMeta().GetId()) {
		users = append(users, app)
	}
	for c := range st.Checkpoints.InProject() {
		if slices.Contains(record.BootImages(c.GetMachine()), i.GetMeta().GetName()) {
			users = append(users, c)
		}
	}
	return users
}

// appNeedingRollbackImage returns an app that might still need the given image, or nil if there is
// none. Such an app is being updated, and would roll back to that image if the update fails.
func appNeedingRollbackImage(st *catalog.State, imageID string) *catalogv1.App {
	for app := range st.Apps.InProject() {
		if app.GetUpdating() && slices.ContainsFunc(app.GetHistory(), func(r *argonv1.AppRevision) bool {
			return r.GetFailure() == "" && r.GetSpec().GetTemplate().GetContainer().GetImageId() == imageID
		}) {
			return app
		}
	}
	return nil
}

// FetchImage sends an image to another server.
func (s Service) FetchImage(ctx context.Context, req *peerv1.FetchImageRequest, stream resource.Sender[peerv1.FetchImageResponse]) error {
	err := s.Env.Images.Send(ctx, req.GetId(), func(off int64, data []byte) error {
		return stream.Send(&peerv1.FetchImageResponse{Offset: uint64(off), Data: data})
	})
	if errors.Is(err, fs.ErrNotExist) {
		return resource.Errorf(resource.ReasonNotFound, "%s is not on this server", resource.Object{Kind: "image", Name: req.GetId()})
	}
	return err
}
