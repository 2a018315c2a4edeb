resource "argon_network" "office" {
  name    = "office"
  overlay = { subnets = ["10.20.0.0/24"] }
}
