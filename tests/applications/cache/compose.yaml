# memcached, warmed by a job that must complete before the page is built.
x-q35: &q35 {x-poold: {machine: q35}, mem_limit: 192m, stop_grace_period: 5s}
services:
  memcached:
    <<: *q35
    image: services:test
    user: nobody
    command: memcached
  warm:
    <<: *q35
    image: busybox:test
    command: [sh, -c, "printf 'set page 0 0 4\\r\\nwarm\\r\\nquit\\r\\n' | nc memcached 11211"]
    depends_on: [memcached]
  page:
    <<: *q35
    image: busybox:test
    working_dir: /tmp
    command: [sh, -c, "printf 'get page\\r\\nquit\\r\\n' | nc memcached 11211 > page; exec httpd -f"]
    ports: ["8084:80"]
    depends_on:
      warm: {condition: service_completed_successfully}
networks:
  default:
    x-poold: {plain: "${PLAIN}"}
