variable "database_password" {
  type      = string
  ephemeral = true
}

resource "argon_secret" "database" {
  name            = "database"
  value           = var.database_password
  secrets_version = 1 # Change this to send a new value.
}
