import type { ErrorDetail } from "./gen/pool/v1/common_pb.ts";

const FEWER_REPLICAS = "Add a disk or a host first, or accept fewer replicas in this dialog.";

/** The daemon's remedies name `poolctl` commands. These replace them where the console has a control, by reason code. */
const REMEDIES: Readonly<Record<string, string>> = {
  CLUSTER_NOT_EMPTY: "Add its hosts and VMs to another cluster first.",
  COPIES_WOULD_BE_FEWER: FEWER_REPLICAS,
  COPY_IS_PARTIAL: "Choose a complete replica if there is one.",
  DISK_COPIES_WOULD_BE_FEWER: FEWER_REPLICAS,
  FIXED_ADDRESS: "Set the NIC's addressing to “Automatic” first.",
  HOST_OUT_OF_SERVICE: "Choose another host, or “Uncordon” or “Exit maintenance” on this host's page.",
  LAST_ADMIN: "Make another user an admin with “Change role” first.",
  MAY_STILL_RUN: "Make sure that the host is off, then choose “Confirm dead” on its page.",
  MEMORY_CANNOT_GROW: "Turn hot-plug on and huge pages off, or clear “Maximum memory”.",
  NAME_TAKEN: "Choose another name.",
  PROTECTED: "Turn its protection off under “Edit details” first.",
  RULE_SET_IN_USE: "Detach it on the VM's Network tab, or clear its selector.",
  SECRET_IN_USE: "Remove the secret with “Update” on the container's page first.",
  SNAPSHOT_OF_VM: "Use the VM's Snapshots tab.",
  USED_BY_BACKUP_PLAN: "Edit or delete the plan first.",
  VM_IS_STOPPED: "Start the VM first.",
  VM_NOT_FOUND: "The VM may have been renamed or deleted.",
  VM_NOT_STOPPED: "Stop the VM first.",
  VM_WITHOUT_KERNEL: "Give the VM a disk, or select a kernel image under “CPU and kernel”.",
  VOLUME_HAS_SNAPSHOTS: "Delete its snapshots first, on the volume's page.",
  VOLUME_IN_USE: "Remove the disk in that VM's settings first.",
};

export const remedyFor = ({ reason, remedy }: ErrorDetail): string => REMEDIES[reason] ?? remedy;
