resource "argon_route" "www" {
  name = "www.example.com"
  host = "www.${argon_domain.example.name}"
  app  = argon_app.web.name
  port = 80
}
