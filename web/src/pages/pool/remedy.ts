import type { Alert } from "../../api/model.ts";

/** The daemon's remedies are `poolctl` commands. These replace them where the console has a button, by alert name. */
const REMEDIES: Readonly<Record<string, string>> = {
  "host-lost": "Check the host's power and network. If it will not return, choose “Forget host” on its page.",
  "recovery-held": "Check the hosts, then choose “Resume HA”.",
  "majority-at-risk": "Bring the missing host back, or choose “Add host”.",
  "notification-failed": "Correct the channel on the Alerts page, then choose “Send test”.",
  "vm-down": "The VM's page shows the cause.",
  "volume-down": "The volume's page shows which hosts and disks are missing.",
  "disk-failed": "Mount a new disk, then choose “Replace” on the host's page.",
  "disk-filling": "Delete volumes and snapshots, or choose “Add disk” on the host's page.",
  "disk-full": "Delete volumes and snapshots now, or choose “Add disk” on the host's page.",
  "snapshots-full": "Delete old snapshots on the page of the volume or its VM.",
  "unclaimed-ends": "To keep the data, choose “Restore” under “Lost-found” on the Volumes page.",
  "host-maintenance": "After the maintenance, power on the host and choose “Exit maintenance” on its page.",
  "volume-damaged":
    "The volume's page shows the damage. Overwrite the blocks, revert to a snapshot, restore a backup, or run `poolctl volume export` with `--skip-damaged`.",
  "scrub-failed": "Fix the cause, then choose “Scrub” on the volume's page.",
  "task-waiting":
    "Activity > Tasks shows what the task is waiting for. Fix the cause, or cancel the task there.",
  "replicas-below-default": "Choose “Raise replicas”, or confirm the replica count in the volume's settings.",
};

export const remedyOf = (alert: Alert): string => REMEDIES[alert.alert] ?? alert.remedy;
