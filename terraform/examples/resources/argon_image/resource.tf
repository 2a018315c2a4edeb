resource "argon_image" "debian" {
  name = "debian"
  url  = "debian:13"
}

resource "argon_image" "nginx" {
  name   = "nginx"
  url    = "oci://nginx:1.27"
  format = "app"
}
