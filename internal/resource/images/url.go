package images

import (
	"context"
	"io"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// EnsureURL returns the metadata of the image that was imported from url. If there is no such image,
// EnsureURL imports it, and reports the import's progress to the "progress" function. url can also be the name of a cloud
// image, whose variant is then selected by a, if that is specified.
func (s Service) EnsureURL(
	ctx context.Context, url string, a argonv1.Architecture, progress func(*argonv1.ImportImageResponse) error,
) (meta *argonv1.Meta, imported bool, err error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, false, err
	}
	name, source := fetch.ImageName(url), fetch.Redact(url)
	header := &argonv1.ImportImageRequest_Header{Name: name, Url: url, Source: source}
	if fetch.IsCloudName(url) && a != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
		if usual, _ := findCloudImage(st, header); usual.GetArchitecture() != a {
			header.Name, header.Architecture = record.NameFrom(name+"-"+record.FormatEnum(a)), a
		}
	}
	for i := range st.Images.InProject() {
		// The name of a cloud image can be the source of other builds and architectures too.
		identifies := strings.Contains(url, "://") || i.GetMeta().GetName() == header.GetName() && fetch.IsCloudName(url)
		if fetch.Redact(i.GetSource()) == source && identifies {
			return i.GetMeta(), false, nil
		}
		if i.GetMeta().GetName() == header.GetName() {
			return nil, false, resource.Errorf(resource.ReasonExists,
				"%s already exists and was imported from %s, a different source: import the URL under another name",
				resource.Object{Kind: "image", Name: header.GetName()}, fetch.Redact(i.GetSource()))
		}
	}
	if err := fetch.CheckURL(url, ""); err != nil {
		return nil, false, resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInvalid, Kind: "image", Name: name}, err)
	}
	err = s.ImportImage(ctx, &headerOnlyStream{header, func(res *argonv1.ImportImageResponse) error {
		meta = res.GetImage().GetMeta()
		return progress(res)
	}})
	return meta, err == nil, err
}

// findCloudImage resolves the name that an import has in place of a URL.
func findCloudImage(st *catalog.State, header *argonv1.ImportImageRequest_Header) (*argonv1.CloudImage, error) {
	if f := image.Format(header.GetFormat()); f.IsBuilt() || f.IsBootFile() {
		return nil, resource.Invalidf("image %s: %s would be a cloud image, which is a disk", header.GetName(), header.GetUrl())
	}
	architectures := record.ComputeArchitectures(st.Servers.Values())
	if a := header.GetArchitecture(); a != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
		architectures = []argonv1.Architecture{a}
	}
	cloud, err := fetch.FindCloudImage(fetch.CloudImages(st.Cluster.GetSettings()), header.GetUrl(), architectures)
	if err != nil {
		return nil, resource.Invalidf("%w", err)
	}
	return cloud, nil
}

// headerOnlyStream is an import stream that has a header and no data.
type headerOnlyStream struct {
	header *argonv1.ImportImageRequest_Header
	send   func(*argonv1.ImportImageResponse) error
}

func (s *headerOnlyStream) Send(res *argonv1.ImportImageResponse) error { return s.send(res) }

func (s *headerOnlyStream) Receive() (*argonv1.ImportImageRequest, error) {
	header := s.header
	if header == nil {
		return nil, io.EOF
	}
	s.header = nil
	return &argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}}, nil
}
