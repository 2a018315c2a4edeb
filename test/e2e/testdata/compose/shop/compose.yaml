# The "database" serves its volume over HTTP. The web service fetches a file from it on every request.
x-argon: {memory: 64MiB, volume_size: 64MiB}
x-common: &common
  image: busybox:test
  init: true

services:
  prepare:
    <<: *common
    command: sh -c 'sleep 2; test -e /data/id || cat /proc/sys/kernel/random/uuid >/data/id'
    volumes: [db_data:/data]
    network_mode: none
  db:
    <<: *common
    container_name: shop_database
    command: sh -c 'test -e /data/id && sleep 3 && exec httpd -f -h /data'
    depends_on:
      prepare: {condition: service_completed_successfully}
    healthcheck: {test: wget -qO- localhost/id, interval: 1s, start_period: 1m}
    volumes: [db_data:/data]
    networks: [back]
  web:
    <<: *common
    command: sh -c 'wget -qO/dev/null db/id || echo started too early; exec httpd -f -h /www'
    depends_on:
      db: {condition: service_healthy}
    deploy: {replicas: 2}
    env_file: web.env
    secrets: [password]
    volumes: [./www:/www:ro]
    networks: [back, front]
    ports: ["${PORT:-8080}:80"]
    read_only: true
    logging: {driver: syslog}

networks:
  front:
  back: {internal: true}
volumes:
  db_data:
secrets:
  password: {file: password.txt}
