terraform {
  required_providers {
    argon = { source = "registry.terraform.io/argon-cluster/argon" }
  }
}

# This uses the login or the certificate that the argon command uses.
provider "argon" {}
