resource "argon_external_share" "media" {
  name      = "media"
  nfs       = "nas.example.com:/media"
  read_only = true
}
