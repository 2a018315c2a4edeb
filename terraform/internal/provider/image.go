package provider

import (
	"cmp"
	"context"
	"errors"
	"io"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// This file handles images, which are the only kind that CreateResource cannot create, because they need a download.

// imageSource returns the attributes that select an image's content, or nil for another kind.
func imageSource(k *argonv1.Kind) attribute.List {
	if k.GetName() != schema.KindFor[*argonv1.Image]() {
		return nil
	}
	field := func(name, description string) *attribute.Attribute {
		f := new(argonv1.ImportImageRequest_Header).ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(name))
		return &attribute.Attribute{Name: name, Description: description, Field: f, CreateOnly: true}
	}
	return attribute.List{
		field("url", "What a server downloads: a URL, a cloud image such as `debian:13`, or a container image such as `oci://nginx:1.27`. "+
			"The state stores it, with any password that it contains."),
		field("format", "`app` for a container image, or `root-disk` for a system container. The formats of disks are detected."),
		field("sha256", "The checksum of the download, in hexadecimal digits. A URL with `http` requires it."),
	}
}

func (o operation) createImage(ctx context.Context, config attribute.Object) (schema.Object, error) {
	header := &argonv1.ImportImageRequest_Header{Name: text(config, keyName)}
	if err := o.Decode(o.source, config, header.ProtoReflect()); err != nil || header.GetUrl() == "" {
		return nil, cmp.Or(err, errors.New("url is required"))
	}
	image, err := o.importImage(ctx, header)
	if err != nil {
		return nil, err
	}
	updated, err := o.update(ctx, config, o.merged(image, attribute.Encode))
	if updated == nil {
		return image, err
	}
	return updated, err
}

func (o operation) importImage(ctx context.Context, header *argonv1.ImportImageRequest_Header) (*argonv1.Image, error) {
	stream, err := o.Images.ImportImage(ctx)
	if err != nil {
		return nil, err
	}
	defer stream.CloseResponse()
	err = stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}})
	if err = cmp.Or(err, stream.CloseRequest()); err != nil && !errors.Is(err, io.EOF) { // Receive returns the cause of an EOF.
		return nil, err
	}
	for {
		if res, err := stream.Receive(); err != nil || res.GetImage() != nil {
			return res.GetImage(), err
		}
	}
}
