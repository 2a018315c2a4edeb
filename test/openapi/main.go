// Command openapi calls the API through a client that oapi-codegen generates from the OpenAPI description. Its argument is
// a server's admin socket. TestOpenAPIClient runs it.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"

	"github.com/argon-cluster/argon/test/openapi/api"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	ctx := context.Background()
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", os.Args[1]) }
	c := must(api.NewClientWithResponses("http://argon", api.WithHTTPClient(&http.Client{Transport: &http.Transport{DialContext: dial}})))

	volume := &api.Volume{Meta: &api.Meta{Name: new("notes")}, Spec: &api.VolumeSpec{SizeBytes: new("1048576"), Replicas: new(uint32(1))}}
	must(c.ResourceCreateResourceWithResponse(ctx, nil, api.CreateResourceRequest{Resource: &api.Resource{Volume: volume}}))
	volume.Spec.SizeBytes = new("2097152")
	must(c.ResourceUpdateResourceWithResponse(ctx, nil,
		api.UpdateResourceRequest{Resource: &api.Resource{Volume: volume}, UpdateMask: new("spec.sizeBytes")}))
	for _, r := range *must(c.ResourceListResourcesWithResponse(ctx, nil, api.ListResourcesRequest{Kind: new("volume")})).JSON200.Resources {
		fmt.Println(*r.Volume.Meta.Name, *r.Volume.Spec.SizeBytes, r.Volume.Meta.Created.IsZero())
	}

	missing := must(c.ResourceGetResourceWithResponse(ctx, &api.ResourceGetResourceParams{ArgonProject: new("none")},
		api.GetResourceRequest{Kind: new("volume"), Name: new("notes")}))
	fmt.Println(*missing.JSONDefault.Code)
	fmt.Println(*(*must(c.ClusterStatusWithResponse(ctx, nil, api.StatusRequest{})).JSON200.Servers)[0].Server.Meta.Name)
}
