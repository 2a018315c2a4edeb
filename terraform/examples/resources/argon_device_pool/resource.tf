resource "argon_device_pool" "gpus" {
  name    = "gpus"
  pci_ids = ["10de:2204"]
}
