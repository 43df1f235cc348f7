# Redis with a password from a secret, and a job that fills it.
x-q35: &q35 {x-poold: {machine: q35}, mem_limit: 192m, stop_grace_period: 5s}
services:
  redis:
    <<: *q35
    image: services:test
    command: sh -c 'exec redis-server --requirepass "$$(cat /run/secrets/password)"'
    secrets: [password]
    ports: ["6379:6379"]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 5s}
  seed:
    <<: *q35
    image: services:test
    command: sh -c 'redis-cli -h redis -a "$$(cat /run/secrets/key)" set job queued'
    secrets: [{source: password, target: key}]
    depends_on:
      redis: {condition: service_healthy}
secrets:
  password: {environment: PASSWORD}
networks:
  default:
    x-poold: {plain: "${PLAIN}"}
