resource "argon_floating_ip" "db" {
  name       = "db"
  network_id = "lan"
  ips        = ["192.0.2.10"]
  to         = { machine_id = argon_machine.db.id, ports = [{ port = 5432 }] }
}
