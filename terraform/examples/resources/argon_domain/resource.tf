resource "argon_domain" "example" {
  name       = "example.com"
  cluster_ca = true
}
