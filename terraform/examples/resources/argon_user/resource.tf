resource "argon_user" "alice" {
  name   = "alice"
  groups = [argon_group.developers.name]
}
