package apply

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
)

// maxLookups limits the concurrent requests to registries for one plan.
const maxLookups = 8

// appContainer returns the container of an app's document, or nil if the document names no image.
func (d *Document) appContainer() *argonv1.Container {
	app, _ := d.Request.(*argonv1.App)
	if c := app.GetSpec().GetTemplate().GetContainer(); c.GetImageId() != "" {
		return c
	}
	return nil
}

// isReference reports whether an image's source is an image name or a registry reference.
func isReference(source string) bool {
	return !image.IsLocalFile(source) && !strings.Contains(source, "://")
}

// resolveImages replaces each app's tag or archive with the name of the cluster's image, if that
// image is up to date. Any other source stays in the document, and so counts as a change.
func (c Service) resolveImages(ctx context.Context, desired []*Document, policy argonv1.PullPolicy) (warnings []string, err error) {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	c.Images.PendingLogins = declaredLogins(desired)
	lookups, ctx := panics.WithContext(ctx)
	lookups.SetLimit(maxLookups)
	stale := make([][]string, len(desired))
	for n, d := range desired {
		d.pull = cmp.Or(policy, d.file.GetPullPolicies()[d.Name])
		if d.appContainer() != nil {
			lookups.Go(func() (err error) {
				stale[n], err = c.resolveImage(ctx, st, d)
				return err
			})
		}
	}
	err = lookups.Wait()
	return slices.Compact(slices.Concat(stale...)), err
}

func (c Service) resolveImage(ctx context.Context, st *catalog.State, d *Document) (warnings []string, err error) {
	of := d.appContainer()
	found := images.Resolution{Image: images.WithDigest(st, d.file.GetArchiveDigests()[of.GetImageId()])}
	if isReference(of.GetImageId()) {
		if found, err = c.Images.Resolve(ctx, st, of.GetImageId(), d.pull); err != nil {
			return nil, resource.PrefixError(fmt.Sprintf("%s: %s", d.Where, d), err)
		}
	}
	of.ImageId = cmp.Or(found.Image.GetMeta().GetName(), of.GetImageId())
	return found.Warnings, nil
}

// useApprovedImages makes the apps use the images of the approved plan, even if a tag has moved
// since. Without a plan, it resolves the images now.
func (c Service) useApprovedImages(ctx context.Context, desired []*Document, approved []*argonv1.ApplyStep) error {
	if len(approved) == 0 {
		_, err := c.resolveImages(ctx, desired, argonv1.PullPolicy_PULL_POLICY_UNSPECIFIED)
		return err
	}
	images := map[resource.Object]*argonv1.StepImage{}
	for _, s := range approved {
		images[keyOf(s.GetResource())] = s.GetImage()
	}
	for _, d := range desired {
		if of, i := d.appContainer(), images[d.Object]; of != nil {
			of.ImageId, d.pull = cmp.Or(i.GetName(), of.GetImageId()), i.GetPull()
		}
	}
	return nil
}

// pullImage pulls the image of an app's step, unless the client has done so.
func (c Service) pullImage(ctx context.Context, s Step, report *argonv1.ApplyResponse) error {
	if !s.needsPull {
		return nil
	}
	pull := func(ctx context.Context, req *argonv1.PullImageRequest) (*argonv1.PullImageResponse, error) {
		return c.Images.Pull(ctx, req, func(*argonv1.PullImageResponse) error { return nil })
	}
	res, err := mutate(ctx, c, pull, &argonv1.PullImageRequest{Reference: s.appContainer().GetImageId(), Pull: s.pull})
	if err != nil {
		return err
	}
	s.setImage(res.GetImage().GetMeta().GetName())
	report.Warnings = append(report.Warnings, res.GetWarnings()...)
	return nil
}

// normalizeRegistry gives a registry's document the name under which the login is stored.
func (d *Document) normalizeRegistry() error {
	req, ok := d.Request.(*argonv1.Registry)
	if !ok {
		return nil
	}
	host, err := image.ParseRegistry(d.Name)
	if err != nil {
		return fmt.Errorf("%s: %w", d.Where, err)
	}
	d.Name, req.Meta.Name = host, host
	return nil
}

// declaredLogins returns the logins that the documents define in full, by host.
func declaredLogins(desired []*Document) map[string]image.Login {
	logins := map[string]image.Login{}
	for _, d := range desired {
		if r, ok := d.Request.(*argonv1.Registry); ok && r.GetSpec().GetPassword() != "" {
			logins[d.Name] = images.LoginOf(r.GetSpec())
		}
	}
	return logins
}

// imageOf returns the image that a step needs, or nil.
func (p *State) imageOf(s Step) *argonv1.StepImage {
	var source, format string
	kind := catalog.KindImage
	switch as := s.desired.(type) {
	case *argonv1.App:
		if of := as.GetSpec().GetTemplate().GetContainer(); !of.GetBus() {
			source, format, kind = of.GetImageId(), string(image.App), appImage
		}
	case *argonv1.Machine:
		switch of := as.GetSpec().GetContainer(); {
		case len(s.changes) > 0: // the disk already exists
		case of.GetSystem():
			source, format = cmp.Or(of.GetImageId(), as.GetSpec().GetImage()), string(image.RootDisk)
		case of != nil:
			source, format = cmp.Or(of.GetImageId(), as.GetSpec().GetImage()), string(image.AppDisk)
		default:
			source = as.GetSpec().GetImage()
		}
	}
	if source == "" {
		return nil
	}
	return &argonv1.StepImage{
		Source: source, Format: format, Name: p.names[object(kind, fetch.Redact(source))], Manifest: s.file.GetName(),
		Pull: s.pull,
	}
}

// setImage makes a step use the named image.
func (s Step) setImage(name string) {
	switch as := s.desired.(type) {
	case *argonv1.App:
		as.Spec.Template.Container.ImageId = name
	case *argonv1.Machine:
		as.Spec.Image = name
		if of := as.GetSpec().GetContainer(); of != nil {
			of.ImageId = ""
		}
	}
}

// assumeImage replaces an image that has yet to be imported with a placeholder that suits every app and server.
func (c Service) assumeImage(st *catalog.State, of *argonv1.Container) *catalog.State {
	i := &catalogv1.Image{
		Meta: st.NewMeta(strings.ToLower(catalog.NewID())), SourceFormat: string(image.App),
		Config: &argonv1.ImageConfig{Entrypoint: []string{"true"}, Health: &argonv1.HealthCheck{Command: []string{"true"}}},
	}
	for number := range argonv1.Architecture_name {
		i.Architectures = append(i.Architectures, argonv1.Architecture(number))
	}
	of.ImageId = i.GetMeta().GetName()
	next, _ := c.Env.Store.Txn().Create(i).Preview(st)
	return next
}
