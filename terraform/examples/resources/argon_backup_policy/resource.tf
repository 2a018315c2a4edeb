resource "argon_backup_policy" "nightly" {
  name     = "nightly"
  target   = argon_backup_target.nas.name
  schedule = "@daily"
  keep     = { daily = 7, weekly = 4 }
}
