# nginx in front of a backend, which it finds by an alias.
x-q35: &q35 {x-poold: {machine: q35}, mem_limit: 192m, stop_grace_period: 5s}
services:
  nginx:
    <<: *q35
    image: nginx:test
    entrypoint: [nginx, -c, /proxy.conf]
    volumes: ["./proxy.conf:/proxy.conf:ro"]
    ports: [{target: 80, published: 8082}]
    depends_on: [site]
  site:
    <<: *q35
    image: busybox:test
    hostname: origin
    command: [httpd, -f, -h, /etc]
    networks:
      default: {aliases: [backend]}
networks:
  default:
    x-poold: {plain: "${PLAIN}"}
