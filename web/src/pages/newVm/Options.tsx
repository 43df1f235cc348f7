import type { Values } from "../../actions/useDraft.ts";
import type { NewVm } from "../../actions/vm/create.ts";
import { acceptsVms } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { Check, Fold, optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { MetadataFields } from "../parts/Metadata.tsx";
import { BootFields, CpuFields } from "../vm/BootFields.tsx";

export type TextKey<Draft> = { [Key in keyof Draft]: Draft[Key] extends string ? Key : never }[keyof Draft];

interface Properties extends Values<NewVm> {
  field: (key: TextKey<NewVm>) => {
    value: string;
    why: string | undefined;
    onChange: (value: string) => void;
  };
}

const HA = [
  { value: "restart", label: "Restart on another host" },
  { value: "none", label: "Do not restart" },
];

/** The collapsed parts of the form for a VM from a template. */
export function Options({ draft, change, field }: Properties) {
  const hosts = useLive(pool => pool.hosts).filter(acceptsVms);
  const clusters = [...new Set(hosts.map(host => host.cluster))];
  return (
    <>
      <Fold title="Labels and description">
        <MetadataFields draft={draft} change={change} />
      </Fold>
      <Fold title="User data and network configuration">
        <div className="form code">
          <TextField
            label="User data"
            lines
            placeholder={"#cloud-config\npackages: [qemu-guest-agent]"}
            hint="For cloud-init: #cloud-config or a script."
            {...field("userData")}
          />
          <TextField
            label="Network configuration"
            lines
            hint="For cloud-init. Leave empty for DHCP on all NICs."
            {...field("networkConfig")}
          />
        </div>
        <TextField label="Guest hostname" placeholder={draft.name} {...field("hostname")} />
      </Fold>
      <Fold title="Host and start">
        <div className="sizes">
          {clusters.length > 1 && (
            <Select
              label="Cluster"
              options={optionsOf(clusters, "As in the template")}
              {...field("cluster")}
            />
          )}
          {!draft.isStopped && (
            <Select
              label="Start on host"
              options={optionsOf([...hosts.map(host => host.name), draft.host], "Automatic")}
              {...field("host")}
            />
          )}
          <Select label="On host failure" options={HA} {...field("ha")} />
        </div>
        <Check
          label="Do not start after creation"
          value={draft.isStopped}
          onChange={isStopped => change({ isStopped })}
        />
      </Fold>
      <Fold title="CPU and kernel">
        <CpuFields field={field} />
        <BootFields field={field} none="As in the template" />
      </Fold>
    </>
  );
}
