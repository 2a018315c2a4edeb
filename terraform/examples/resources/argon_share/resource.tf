resource "argon_share" "files" {
  name       = "files"
  size_bytes = "1GiB"
  network_id = argon_network.office.id
}
