resource "argon_group" "developers" {
  name  = "developers"
  roles = [{ role = "editor", project = argon_project.shop.name }]
}
