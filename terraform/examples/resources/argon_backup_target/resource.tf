variable "recovery_key" {
  description = "The key that `argon backup target keygen` has written. Keep a copy outside the cluster."
  type        = string
  ephemeral   = true
}

resource "argon_backup_target" "nas" {
  name         = "nas"
  url          = "/mnt/backups"
  recovery_key = var.recovery_key
}
