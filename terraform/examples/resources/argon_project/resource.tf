resource "argon_project" "shop" {
  name        = "shop"
  host_access = ["emulation"]
  quota       = { cpus = 16, memory_bytes = "32GiB" }
}
