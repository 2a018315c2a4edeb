variable "registry_password" {
  type      = string
  ephemeral = true
}

resource "argon_registry" "private" {
  name       = "registry.example.com"
  username   = "ci"
  password   = var.registry_password
  skip_check = true
}
