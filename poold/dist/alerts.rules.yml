# Rules for Prometheus, as `poold config alerts` prints them. Made from the pool's table of alerts.
groups:
  - name: pool
    rules:
      - alert: PoolNoQuorum
        expr: 'pool_raft_has_leader == 0'
        for: 120s
        labels:
          severity: critical
        annotations:
          summary: 'a host has no quorum: nothing can be changed, and VMs are paused'
          description: 'check the network and the other hosts; if they are lost for good, see `poold recover --help`'
      - alert: PoolHostLost
        expr: 'max by (alert) (pool_alerts{alert="host-lost"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a host is lost; its VMs restart elsewhere, except those with `--ha none`'
          description: '`poolctl host list`; bring the host back, or remove it with `poolctl host forget`'
      - alert: PoolRecoveryHeld
        expr: 'max by (alert) (pool_alerts{alert="recovery-held"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'most hosts disappeared at once, so recovery waits for an operator'
          description: 'check the hosts, then run `poolctl ha resume`'
      - alert: PoolMajorityAtRisk
        expr: 'max by (alert) (pool_alerts{alert="majority-at-risk"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a voter is missing: if one more fails, highly available VMs pause and nothing can be changed'
          description: '`poolctl host list`; bring the host back, or add another one'
      - alert: PoolVmDown
        expr: 'max by (alert) (pool_alerts{alert="vm-down"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a VM should run and does not, is paused for lack of disk space, has lost its network, waits for a migration''s target, is an unhealthy container, or crashes or reboots repeatedly'
          description: '`poolctl vm explain NAME` names the reason'
      - alert: PoolVolumeDown
        expr: 'max by (alert) (pool_alerts{alert="volume-down"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a volume can''t be opened, or its writes wait for replicas'
          description: '`poolctl volume health` names the missing hosts and disks'
      - alert: PoolVolumeShort
        expr: 'max by (alert) (pool_alerts{alert="volume-short"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a volume has fewer replicas in sync than it should'
          description: '`poolctl volume health`; add a host or disk if there is no capacity for another replica'
      - alert: PoolDiskFailed
        expr: 'max by (alert) (pool_alerts{alert="disk-failed"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a disk can''t be used'
          description: '`poolctl disk list` names the problem; replace the disk with `poolctl disk replace`'
      - alert: PoolDiskFilling
        expr: 'max by (alert) (pool_alerts{alert="disk-filling"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a disk is at least 75 % full; from 85 % on it gets no further replicas'
          description: '`poolctl volume list`; delete volumes and snapshots, or add a disk'
      - alert: PoolDiskFull
        expr: 'max by (alert) (pool_alerts{alert="disk-full"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a disk is at least 90 % full: soon guests can''t write'
          description: 'delete volumes and snapshots now, or add a disk with `poolctl disk add`'
      - alert: PoolCertificateEnds
        expr: 'max by (alert) (pool_alerts{alert="certificate-ends"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a certificate expires within 30 days, that of the pool''s authority within 90'
          description: '`poolctl user renew`, or for the authority `poolctl pool ca rotate`'
      - alert: PoolCertificateEnded
        expr: 'max by (alert) (pool_alerts{alert="certificate-ended"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a certificate has expired or expires within 7 days'
          description: '`poolctl user renew`; if it has expired, `poolctl user rotate --keep-access` or `poold admin` on a host'
      - alert: PoolClockOff
        expr: 'max by (alert) (pool_alerts{alert="clock-off"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'the clock of a host differs by more than 10 s from most others'
          description: 'synchronise it with NTP: `timedatectl status`'
      - alert: PoolMemoryDiffers
        expr: 'max by (alert) (pool_alerts{alert="memory-differs"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'the memory of a VM differed after a migration; the VM stayed where it was'
          description: 'test the memory of both hosts, and report it: `poolctl support bundle FILE`'
      - alert: PoolEventCommandFailed
        expr: 'max by (alert) (pool_alerts{alert="event-command-failed"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'the program of `event_command` is missing, fails or hangs'
          description: 'run it by hand on the leader with the object of `poolctl alert list -o json` as its input'
      - alert: PoolSnapshotsFull
        expr: 'max by (alert) (pool_alerts{alert="snapshots-full"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a volume has 112 snapshots or more; at 128 it takes no further ones'
          description: 'delete old ones with `poolctl snapshot delete`, or `poolctl vm delete-snapshot` if they belong to a VM; `poolctl snapshot list --volume NAME` has their dates'
      - alert: PoolUnclaimedEnds
        expr: 'max by (alert) (pool_alerts{alert="unclaimed-ends"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'data that no volume claims will soon be deleted'
          description: '`poolctl volume lost-found list`; keep it with `poolctl volume lost-found restore`'
      - alert: PoolHostMaintenance
        expr: 'max by (alert) (pool_alerts{alert="host-maintenance"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a drained host is switched off'
          description: 'when the maintenance is over, start the host and return it to service with `poolctl host restore`'
      - alert: PoolVolumeDamaged
        expr: 'max by (alert) (pool_alerts{alert="volume-damaged"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a volume or one of its snapshots has blocks that no replica can read'
          description: '`poolctl volume explain NAME`; overwrite the blocks, revert, restore a backup, or export with `--skip-damaged`'
      - alert: PoolScrubFailed
        expr: 'max by (alert) (pool_alerts{alert="scrub-failed"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'the last scrub of a volume did not complete, so damage may go unnoticed'
          description: 'remove the cause, then run `poolctl volume scrub NAME`'
      - alert: PoolTaskWaiting
        expr: 'max by (alert) (pool_alerts{alert="task-waiting"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a task does not advance, for example because a disk is full or a host is lost'
          description: '`poolctl task show ID` names the obstacle; remove it, or end the task with `poolctl task cancel`'
      - alert: PoolReplicasBelowDefault
        expr: 'max by (alert) (pool_alerts{alert="replicas-below-default"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'volumes want fewer replicas than the pool''s default, for example since the pool has grown'
          description: '`poolctl volume raise-replicas`, or confirm the number with `poolctl volume set NAME --replicas N`'
      - alert: PoolBackupFailed
        expr: 'max by (alert) (pool_alerts{alert="backup-failed"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a backup, planned snapshot, verification, prune or test restore failed, or a target is unreachable or was taken over'
          description: '`poolctl backup target check NAME`; remove the cause and repeat what failed, such as `poolctl backup run NAME`'
      - alert: PoolBackupOld
        expr: 'max by (alert) (pool_alerts{alert="backup-old"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a VM or volume has had no backup for two intervals of its plan'
          description: '`poolctl task list` shows waiting and failed runs; remove the cause, then run `poolctl backup plan run NAME`'
      - alert: PoolBackupDamaged
        expr: 'max by (alert) (pool_alerts{alert="backup-damaged"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'backups are damaged or missing from their target, or a full read found changes that incremental backups missed'
          description: '`poolctl backup run NAME --full`, then `poolctl backup verify NAME --all`; remove what stays lost with `poolctl backup delete`'
      - alert: PoolNotificationFailed
        expr: 'max by (alert) (pool_alerts{alert="notification-failed"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a notification channel does not accept messages; the other channels get this alert'
          description: 'repair the receiver or correct the channel with `poolctl notification set`, then run `poolctl notification test NAME`'
      - alert: PoolHostLagging
        expr: 'max by (alert) (pool_alerts{alert="host-lagging"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'a host is up but has not followed the Raft log for 10 s; it gets no VMs, and its vote can''t commit changes'
          description: 'check the disk of its data directory and its TCP port: `poolctl host check NAME`'
      - alert: PoolStorageCutOff
        expr: 'max by (alert) (pool_alerts{alert="storage-cut-off"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a host can''t reach the other hosts'' block stores; its VMs migrate or restart elsewhere'
          description: 'check its storage link and UDP port: `poolctl host check NAME`'
      - alert: PoolOutage
        expr: 'max by (alert) (pool_alerts{alert="outage"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'the pool had no quorum for 10 s or more; sent once afterwards, with the guests that paused or restarted'
          description: 'check these guests, and find the cause in `poolctl event list` and the hosts'' logs'
      - alert: PoolHostUnmanaged
        expr: 'max by (alert) (pool_alerts{alert="host-unmanaged"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'a host''s daemon does not respond, but its VMs still run'
          description: 'start poold there, or restart its VMs elsewhere with `poolctl ha recover NAME`'
      - alert: PoolLinkDown
        expr: 'max by (alert) (pool_alerts{alert="link-down"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'hosts don''t reach each other on one of their links, so their traffic uses another'
          description: '`poolctl host link list`; check the cable, the switch and the firewall of that link'
      - alert: PoolZoneAtRisk
        expr: 'max by (alert) (pool_alerts{alert="zone-at-risk"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'the pool has zones, but the loss of one would cost it its quorum, or stop the writes to a volume'
          description: '`poolctl ha plan --fail-zone ZONE` lists the VMs and volumes; add a witness, hosts or replicas'
      - alert: PoolRouterDown
        expr: 'max by (alert) (pool_alerts{alert="router-down"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'The router of a private network does not run, or another machine has its address.'
          description: '`poolctl net show` names the cause.'
      - alert: PoolContainerVolumeFull
        expr: 'max by (alert) (pool_alerts{alert="container-volume-full"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'A file system of a container is at least 90 % full.'
          description: 'Grow it with `poolctl volume resize`, which works while the container runs.'
      - alert: PoolPolicyUnenforced
        expr: 'max by (alert) (pool_alerts{alert="policy-unenforced"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'A VM''s firewall or NIC options are not in force as they are set.'
          description: 'Follow the problem that `poolctl vm show` names. Without one, migrate the VM.'
      - alert: PoolMachineTypeDeprecated
        expr: 'max by (alert) (pool_alerts{alert="machine-type-deprecated"}) > 0'
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: 'VMs have a machine type that the QEMU of a host has deprecated.'
          description: 'Before you upgrade QEMU again, run `poolctl vm set --machine-type` and reboot them; suspend BitLocker first.'
      - alert: PoolSingleCopy
        expr: 'max by (alert) (pool_alerts{alert="single-copy"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'Volumes that should have several replicas write to only one.'
          description: 'Bring back the host or disk that `poolctl volume health` names, or add one.'
      - alert: PoolHostUnfenced
        expr: 'max by (alert) (pool_alerts{alert="host-unfenced"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'HA is armed, but a host''s VMs would not restart if it failed, because a process there does not follow its lease.'
          description: 'The host''s log names the VM or router. Restart that VM with `poolctl vm reboot --force`, or move that router.'
      - alert: PoolHostSilent
        expr: 'max by (alert) (pool_alerts{alert="host-silent"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'A host has stopped responding, and a recovery time above 30 s delays the restart of its VMs.'
          description: 'Bring the host back, or wait until it is declared down.'
      - alert: PoolProcessStuck
        expr: 'max by (alert) (pool_alerts{alert="process-stuck"}) > 0'
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: 'A VM''s process does not respond, or its host keeps failing to put a change in force.'
          description: '`poolctl vm explain NAME` names the cause and the command that ends the process.'
