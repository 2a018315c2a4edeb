resource "argon_notifier" "mail" {
  name        = "mail"
  smtp_server = "mail.example.com:587"
  from        = "argon@example.com"
  to          = ["admin@example.com"]
  delay       = "1m"
}
