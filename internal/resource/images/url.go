package images

import (
	"context"
	"io"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// EnsureURL returns the metadata of the image that was imported from url. If there is no such image,
// EnsureURL imports it, and reports the import's progress to the "progress" function.
func (s Service) EnsureURL(
	ctx context.Context, url string, progress func(*argonv1.ImportImageResponse) error,
) (meta *argonv1.Meta, imported bool, err error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, false, err
	}
	name, source := fetch.ImageName(url), fetch.Redact(url)
	for i := range st.Images.InProject() {
		if fetch.Redact(i.GetSource()) == source && strings.Contains(url, "://") {
			return i.GetMeta(), false, nil
		}
		if i.GetMeta().GetName() == name {
			return nil, false, resource.Errorf(resource.ReasonExists,
				"%s already exists and was imported from %s, a different source: import the URL under another name",
				resource.Object{Kind: "image", Name: name}, fetch.Redact(i.GetSource()))
		}
	}
	if err := fetch.CheckURL(url, ""); err != nil {
		return nil, false, resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInvalid, Kind: "image", Name: name}, err)
	}
	header := &argonv1.ImportImageRequest_Header{Name: name, Url: url, Source: source}
	err = s.ImportImage(ctx, &headerOnlyStream{header, func(res *argonv1.ImportImageResponse) error {
		meta = res.GetImage().GetMeta()
		return progress(res)
	}})
	return meta, err == nil, err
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
