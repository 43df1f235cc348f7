# dnsmasq at a fixed address, on a published UDP port.
x-q35: &q35 {x-poold: {machine: q35}, mem_limit: 192m, stop_grace_period: 5s}
services:
  dns:
    <<: *q35
    image: services:test
    command: dnsmasq -k --no-resolv --address=/${ZONE:-shop.test}/192.0.2.7
    ports: ["53:53/udp"]
    restart: unless-stopped
    networks:
      default: {ipv4_address: 172.28.0.53}
networks:
  default:
    x-poold: {plain: "${PLAIN}"}
    ipam:
      config: [{subnet: 172.28.0.0/24}]
