# A web shop with its database, a private network and firewall rules.
#
#     argon secret set db-password
#     argon apply -f shop.yaml
kind: network
name: shop
---
kind: app
name: shop-db
labels: {role: db}
spec:
  singleton: true       # at most one instance runs at a time
  volumes:
    - {name: shop-db, path: /var/lib/postgresql/data, sizeBytes: 2GiB}
  template:
    memoryBytes: 512MiB
    networks: [{networkId: shop}]
    container:
      imageId: postgres:16
      environment: [PGDATA=/var/lib/postgresql/data/db]
      secrets: [{name: db-password, variable: POSTGRES_PASSWORD}]
      health: {port: 5432}
---
kind: app
name: shop-web
labels: {role: web}
spec:
  instances: 2
  template:
    networks: [{networkId: shop}]
    ports: [{clusterPort: 8080, guestPort: 80}]     # published on every server
    container:
      imageId: nginx:1.27
      environment: [DATABASE=shop-db]
      secrets: [{name: db-password}]                # mounted at /run/secrets/db-password
      health: {port: 80, httpPath: /}
---
# Allow only the web instances to connect to the database.
kind: firewall
name: shop-db-from-web
spec:
  networkId: shop
  action: allow
  from: [{label: role=web}]
  to: [{label: role=db}]
---
kind: firewall
name: shop-db-closed
spec:
  networkId: shop
  action: deny
  to: [{label: role=db}]
