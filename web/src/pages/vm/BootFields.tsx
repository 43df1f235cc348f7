import { CPU_PROFILES } from "../../actions/placement/cluster.ts";
import type { BootDraft } from "../../actions/vm/boot.ts";
import { Check, optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { useImages } from "../templates/useImages.ts";

type Field<Key> = (key: Key) => { value: string; onChange: (value: string) => void };

/** The fields for direct kernel boot. `none` says what applies without an image. */
export function BootFields({ field, none }: { field: Field<keyof BootDraft>; none: string }) {
  const { kernels } = useImages();
  const [kernel, initrd] = [field("kernel"), field("initrd")];
  const setKernel = (image: string) => {
    kernel.onChange(image);
    if (!image) initrd.onChange("");
  };
  return (
    <>
      <div className="sizes">
        <Select
          label="Kernel image"
          options={optionsOf([...kernels, kernel.value], none)}
          value={kernel.value}
          onChange={setKernel}
        />
        {kernel.value && (
          <Select label="Initrd image" options={optionsOf([...kernels, initrd.value], "None")} {...initrd} />
        )}
      </div>
      <TextField
        label="Kernel command line"
        hint="Without a kernel image, it is appended to the command line on the disk."
        {...field("cmdline")}
      />
    </>
  );
}

export function CpuFields({ field }: { field: Field<"cpuProfile" | "hugePages"> }) {
  const { value, onChange } = field("hugePages");
  return (
    <>
      <Select
        label="CPU profile"
        hint="The CPU features that the guest sees. It can migrate only to hosts that have them."
        options={[{ value: "", label: "Default" }, ...CPU_PROFILES]}
        {...field("cpuProfile")}
      />
      <Check
        label="Use 2 MiB huge pages, which the hosts must have reserved"
        value={value === "yes"}
        onChange={isOn => onChange(isOn ? "yes" : "no")}
      />
    </>
  );
}
