// Command terraform-provider-argon manages Argon's resources with Terraform or OpenTofu, which start it as a plugin.
package main

import (
	"context"
	"log"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"

	"github.com/argon-cluster/argon/terraform/internal/provider"
)

func main() {
	options := providerserver.ServeOpts{Address: "registry.terraform.io/argon-cluster/argon"}
	if err := providerserver.Serve(context.Background(), provider.New, options); err != nil {
		log.Fatal(err)
	}
}
