resource "argon_app" "web" {
  name      = "web"
  instances = 2
  template = {
    memory_bytes = "128MiB"
    networks     = [{ network_id = argon_network.office.id }]
    container = {
      image_id = argon_image.nginx.name
      secrets  = [{ name = argon_secret.database.name, variable = "DATABASE_PASSWORD" }]
    }
  }
}
