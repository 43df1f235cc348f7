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
  ["diskModel", "Disk model", { virtio: "virtio", sata: "SATA", pvscsi: "PVSCSI", "lsi-sas": "LSI SAS" }],
  ["nicModel", "NIC model", { virtio: "virtio", e1000e: "e1000e", e1000: "e1000", vmxnet3: "vmxnet3" }],
];

/** The fields of a q35 VM's hardware. `first` has the initial values, which remain selectable. */
export function PcFields({ field, first }: { field: (key: keyof PcDraft) => Field; first: PcDraft }) {
  return (
    <>
      {CHOICES.map(([key, title, labels]) => (
        <Select
          key={key}
          label={title}
          options={Object.entries({ [first[key]]: first[key] || "Default", ...labels }).map(
            ([value, label]) => ({ value, label }),
          )}
          {...field(key)}
        />
      ))}
      <TextField
        label="Time zone of the clock"
        placeholder="UTC"
        hint="Windows expects its own time zone here, such as Europe/Berlin."
        {...field("timezone")}
      />
    </>
  );
}
