import type { PcDraft } from "../../actions/vm/pcSettings.ts";
import { Select, TextField } from "../../ui/Form.tsx";

interface Field {
  value: string;
  onChange: (value: string) => void;
}

export const GUEST_SYSTEMS = [
  { value: "linux", label: "Linux", note: "virtio devices" },
  { value: "windows", label: "Windows", note: "UEFI, Secure Boot, TPM" },
  { value: "other", label: "Other", note: "BIOS, SATA, e1000" },
];

export const DISK_MODELS = {
  virtio: "virtio",
  "virtio-scsi": "virtio SCSI",
  sata: "SATA",
  pvscsi: "PVSCSI",
  "lsi-sas": "LSI SAS",
};

const ON_OFF = { on: "On", off: "Off" };
const CHOICES: readonly [keyof PcDraft, string, Record<string, string>][] = [
  ["firmware", "Firmware", { bios: "BIOS", uefi: "UEFI" }],
  ["secureBoot", "Secure Boot", ON_OFF],
  ["tpm", "TPM", ON_OFF],
  [
    "boot",
    "Boot order",
    {
      "disk,cdrom": "Disk, CD",
      "cdrom,disk": "CD, disk",
      "disk,net": "Disk, network",
      "net,disk": "Network, disk",
    },
  ],
  ["display", "Display", { vnc: "VNC", spice: "SPICE and VNC" }],
  ["diskModel", "Disk model", DISK_MODELS],
  ["nicModel", "NIC model", { virtio: "virtio", e1000e: "e1000e", e1000: "e1000", vmxnet3: "vmxnet3" }],
];

/** The fields of a q35 VM's hardware. `first` has the initial values, which remain selectable. */
export function PcFields({ field, first }: { field: (key: keyof PcDraft) => Field; first: PcDraft }) {
  const choice = (key: keyof PcDraft, labels: Record<string, string>) => ({
    ...field(key),
    options: Object.entries({ [first[key]]: first[key] || "Default", ...labels }).map(([value, label]) => ({
      value,
      label,
    })),
  });
  return (
    <>
      {CHOICES.map(([key, title, labels]) => (
        <Select key={key} label={title} {...choice(key, labels)} />
      ))}
      <TextField
        label="Time zone of the clock"
        placeholder="UTC"
        hint="Windows expects its own time zone here, such as Europe/Berlin."
        {...field("timezone")}
      />
      <TextField label="System UUID" hint="Software licences may depend on it." {...field("uuid")} />

      <TextField
        label="Serial number"
        hint="In SMBIOS. “uuid” selects the system UUID."
        {...field("serialNumber")}
      />
      <Select label="CPU model" {...choice("cpuModel", { host: "host", qemu64: "qemu64" })} />
      <Select
        label="Update Secure Boot keys"
        hint="Each boot adds the firmware image's new certificates. Suspend BitLocker first."
        {...choice("updateKeys", ON_OFF)}
      />
      <TextField
        label="NIC names"
        hint="The interface names in a Linux guest, in order, such as ens18,enp1s0."
        {...field("nicNames")}
      />
    </>
  );
}
