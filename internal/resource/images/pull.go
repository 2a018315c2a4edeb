package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// registryTimeout limits a request to a registry that transfers no layers.
const registryTimeout = 15 * time.Second

// Resolution is the result of resolving an image name or a registry reference.
type Resolution struct {
	// Image is the image to use, or nil if PullImage is needed.
	Image    *catalogv1.Image
	Warnings []string

	ref image.Reference
	// latest is the tag's digest in the registry, if the registry was asked.
	latest string
}

// Resolve finds the project's image for a name or a registry reference. It changes nothing.
func (s Service) Resolve(ctx context.Context, st *catalog.State, source string, policy argonv1.PullPolicy) (Resolution, error) {
	if i, _ := st.Resolve(catalog.KindImage, source).(*catalogv1.Image); i != nil {
		return Resolution{Image: i}, nil
	}
	ref, err := image.ParseReference(source)
	if err != nil {
		return Resolution{}, err
	}
	r := Resolution{Image: cached(st, ref), ref: ref}
	if r.Image == nil && policy == argonv1.PullPolicy_PULL_POLICY_NEVER {
		return r, resource.Errorf(resource.ReasonNotFound, "%s is not in the cluster, and the pull policy is never",
			resource.Object{Kind: "image", Name: source})
	}
	if !needsLookup(r.Image, ref, policy) {
		return r, nil
	}
	switch r.latest, err = s.lookUp(ctx, st, ref); {
	case err != nil && (policy == argonv1.PullPolicy_PULL_POLICY_ALWAYS || ctx.Err() != nil):
		return r, registryError(ref.Host, fmt.Errorf("look up image %s: %w", source, err))
	case err != nil:
		r.Warnings = []string{
			fmt.Sprintf("using image %s, which may be out of date: look up %s: %s",
				r.Image.GetMeta().GetName(), source, oneLine(err)),
		}
	case r.latest != r.Image.GetSourceDigest():
		r.Image = nil
	}
	return r, nil
}

// needsLookup reports whether the registry must be asked if the cluster's image is still current.
func needsLookup(have *catalogv1.Image, ref image.Reference, policy argonv1.PullPolicy) bool {
	if have == nil || ref.Digest != "" {
		return false
	}
	return policy == argonv1.PullPolicy_PULL_POLICY_ALWAYS || policy == argonv1.PullPolicy_PULL_POLICY_UNSPECIFIED && wasPulled(have)
}

func (s Service) lookUp(ctx context.Context, st *catalog.State, ref image.Reference) (digest string, err error) {
	end, err := s.Env.BeginRegistryCall(ctx)
	if err != nil {
		return "", err
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	registries := s.Env.Images.Registries()
	if login, ok := s.PendingLogins[ref.Host]; ok {
		if digest, err := registries.Digest(ctx, ref.Tag, login); err == nil {
			return digest, nil
		}
	}
	login, err := s.Login(ctx, st, ref.Host)
	if err != nil {
		return "", err
	}
	return registries.Digest(ctx, ref.Tag, login)
}

// PullImage resolves a reference to an image, and pulls the image if the policy requires that.
func (s Service) PullImage(ctx context.Context, req *argonv1.PullImageRequest, stream resource.Sender[argonv1.PullImageResponse]) error {
	res, err := s.Pull(ctx, req, stream.Send)
	if err != nil {
		return err
	}
	return stream.Send(res)
}

// Pull is like PullImage, but returns the last message.
func (s Service) Pull(
	ctx context.Context, req *argonv1.PullImageRequest, progress func(*argonv1.PullImageResponse) error,
) (*argonv1.PullImageResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	r, err := s.Resolve(ctx, st, req.GetReference(), req.GetPull())
	if err != nil {
		return nil, err
	}
	res := &argonv1.PullImageResponse{Phase: "done", Warnings: r.Warnings}
	if i := cmp.Or(r.Image, WithDigest(st, r.latest)); i != nil {
		res.Image, err = s.reuse(ctx, i, r.ref.Tag)
		return res, err
	}
	header := &argonv1.ImportImageRequest_Header{
		Name: fetch.ImageName(cmp.Or(r.ref.Tag, strings.Replace(req.GetReference(), "@sha256", "", 1))), Format: string(image.App),
		Url: image.RegistryScheme + req.GetReference(), Automatic: true,
	}
	err = s.ImportImage(ctx, &headerOnlyStream{header, func(m *argonv1.ImportImageResponse) error {
		res.Image, res.Imported = m.GetImage(), true
		return progress(&argonv1.PullImageResponse{Phase: m.GetPhase(), DoneBytes: m.GetDoneBytes(), TotalBytes: m.GetTotalBytes()})
	}})
	return res, registryError(r.ref.Host, err)
}

// reuse points a tag, if given, at an existing image, and restarts the image's retention period.
func (s Service) reuse(ctx context.Context, i *catalogv1.Image, tag string) (*argonv1.Image, error) {
	next := i
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old := st.Images.Get(i.GetMeta().GetId())
		if old == nil {
			return resource.NotFound("image", i.GetMeta().GetName())
		}
		next = proto.CloneOf(old)
		next.UnusedSince = nil
		if tag != "" && !slices.Contains(old.GetTags(), tag) {
			moveTags(st, txn, next, tag)
		}
		if !proto.Equal(old, next) {
			txn.Put(next)
		}
		return nil
	})
	return View(s.Env.CachedState(ctx), next), err
}

// registryError adds a reason code and advice to the failure of a request to a registry.
func registryError(host string, err error) error {
	is := resource.Object{Kind: "registry", Name: host}
	switch {
	case errors.Is(err, fetch.ErrNotAllowed):
		return err
	case errors.Is(err, image.ErrUnauthorized):
		return resource.Errorf(resource.ReasonUnsuitable, "%w: %s requires a valid login, or has no such image", err, is).
			Suggest(resource.Remedy(resource.ActionReadHelp, "registry", ""))
	case errors.As(err, new(*url.Error)):
		return resource.Errorf(resource.ReasonUnsuitable, "connect to %s: %s", is, oneLine(err)).
			Suggest(resource.Remedy(resource.ActionReadHelp, "registry", ""))
	}
	return err
}

// oneLine shortens an error that may quote a registry's response, and removes control characters.
func oneLine(err error) string {
	words := strings.FieldsFunc(strings.ToValidUTF8(err.Error(), ""), unicode.IsControl)
	return fmt.Sprintf("%.500s", strings.Join(words, " "))
}
