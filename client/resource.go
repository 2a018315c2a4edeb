package client

import (
	"context"

	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// This file has typed forms of the standard methods. R is one of the kinds in argonv1.Resource, such as
// *argonv1.DevicePool. Use Client.Resources for watches, dry runs and request IDs.

// Get returns the named resource.
func Get[R schema.Object](ctx context.Context, c *Client, name string) (R, error) {
	res, err := c.Resources.GetResource(ctx, &argonv1.GetResourceRequest{Kind: schema.KindFor[R](), Name: name})
	return unwrap[R](res.GetResource()), err
}

// List returns the resources whose names start with prefix and that have all labels in selector, in name order.
func List[R schema.Object](ctx context.Context, c *Client, prefix string, selector map[string]string) ([]R, error) {
	return Find[R](ctx, c, &argonv1.ListResourcesRequest{NamePrefix: prefix, Selector: selector})
}

// Find is like List, but takes a request, whose kind it sets.
func Find[R schema.Object](ctx context.Context, c *Client, req *argonv1.ListResourcesRequest) (list []R, _ error) {
	req.Kind = schema.KindFor[R]()
	for r, err := range All(ctx, c.Resources.ListResources, req, (*argonv1.ListResourcesResponse).GetResources) {
		if err != nil {
			return nil, err
		}
		list = append(list, unwrap[R](r))
	}
	return list, nil
}

// Create creates a resource, and returns it with its defaults and its status.
func Create[R schema.Object](ctx context.Context, c *Client, r R) (_ R, warnings []string, _ error) {
	res, err := c.Resources.CreateResource(ctx, CreateRequest(r))
	return unwrap[R](res.GetResource()), res.GetWarnings(), err
}

// CreateRequest returns the request that creates a resource.
func CreateRequest(r schema.Object) *argonv1.CreateResourceRequest {
	return &argonv1.CreateResourceRequest{Resource: schema.Wrap(r)}
}

// Update replaces the fields at the given paths, such as "spec.description". Without paths, it replaces the populated
// fields. If r has a revision, Update fails if a user has changed the resource since.
func Update[R schema.Object](ctx context.Context, c *Client, r R, paths ...string) (_ R, warnings []string, _ error) {
	req := &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}}
	res, err := c.Resources.UpdateResource(ctx, req)
	return unwrap[R](res.GetResource()), res.GetWarnings(), err
}

// Rename changes the name of a resource, if its kind allows that.
func Rename[R schema.Object](ctx context.Context, c *Client, name, newName string) (R, error) {
	r := schema.New(schema.KindFor[R]())
	schema.Fill(r, &argonv1.Meta{Name: name}, schema.Spec(r))
	res, err := c.Resources.UpdateResource(ctx, &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), NewName: newName})
	return unwrap[R](res.GetResource()), err
}

// Delete deletes the named resource.
func Delete[R schema.Object](ctx context.Context, c *Client, name string) error {
	_, err := c.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: schema.KindFor[R](), Name: name})
	return err
}

func unwrap[R schema.Object](wrapped *argonv1.Resource) R {
	r, _ := schema.Unwrap(wrapped).(R)
	return r
}
