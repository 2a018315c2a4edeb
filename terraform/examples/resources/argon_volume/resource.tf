resource "argon_volume" "data" {
  name       = "data"
  size_bytes = "1GiB"
  replicas   = 3
}
