resource "argon_machine" "db" {
  name         = "db"
  image        = argon_image.debian.name
  cpus         = 2
  memory_bytes = "2GiB"
  disk_bytes   = "10GiB"
  replicas     = 3
  volume_ids   = [argon_volume.data.id]
  networks     = [{ network_id = argon_network.office.id }]
  cloud_init = {
    user     = "admin"
    ssh_keys = ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl admin"]
  }
}

output "db_address" {
  value = argon_machine.db.networks[0].addresses[0]
}
