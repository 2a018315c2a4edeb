resource "argon_firewall_rule" "no_telnet" {
  name       = "no-telnet"
  network_id = argon_network.office.id
  action     = "deny"
  to         = [{ machine_id = argon_machine.db.id }]
  protocol   = "tcp"
  ports      = [{ first = 23, last = 23 }]
}
