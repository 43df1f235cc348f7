# A web application on PostgreSQL, which only the application can reach.
x-q35: &q35 {x-poold: {machine: q35}, mem_limit: 192m, stop_grace_period: 5s}
services:
  web:
    <<: *q35
    image: services:test
    command: httpd -f -h /www
    environment: {PGHOST: db, PGUSER: postgres}
    configs: [{source: visit, target: /www/cgi-bin/visit, mode: 0755}]
    ports: ["${PORT:-8081}:80"]
    networks: [front, back]
    depends_on:
      db: {condition: service_healthy}
  db:
    <<: *q35
    image: postgres:test
    mem_limit: 256m
    volumes: ["data:/var/lib/postgresql/data"]
    networks: [back]
    healthcheck: {test: grep -q ready $$PGDATA/postmaster.pid, interval: 5s, retries: 60}
configs:
  visit:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\r\n\r\n'
      psql -qAt -c 'create table if not exists visits ()' -c 'insert into visits default values' -c 'select count(*) from visits'
volumes:
  data: {x-poold: {size: 256MiB}}
networks:
  front:
    x-poold: {plain: "${PLAIN}", exit: lan, exit_ip: 10.7.0.90}
  back:
    internal: true
    x-poold: {plain: "${PLAIN}"}
