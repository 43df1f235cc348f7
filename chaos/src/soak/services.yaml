kind: VmList
x-container: &container
  machine: q35
  memory: 160MiB
  disk_size: 256MiB
  nics: [back-h1]
  labels: {round: "ROUND"}
items:
  - <<: *container
    name: server
    container:
      image: busybox:test
      process: {command: [httpd, -f, -h, /etc]}
  - <<: *container
    name: client
    container:
      image: busybox:test
      process: {command: [sleep, 365d]}
      mounts: ["counter:/data,size=32MiB"]
---
- {kind: Volume, name: scratchROUND, size: 1MiB}
- {kind: BackupPlan, name: undo, target: "", vms: [probe1, server], every: 2m, keep: {last: 2}}
- {kind: BackupPlan, name: offsite, target: nas, vms: [probe2, client], every: 3m, keep: {last: 2}}
