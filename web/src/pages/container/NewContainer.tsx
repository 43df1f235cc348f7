import { Button } from "../../actions/ActionButton.tsx";
import { run, runCommandOf } from "../../actions/container/container.ts";
import { draftOf, fieldErrorsOf } from "../../actions/container/settings.ts";
import { NO_SOURCE, type Source, wordOf } from "../../actions/container/source.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { forwardOfPublished, hasForwards } from "../../actions/network/forward.ts";
import { useValues } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import { EMPTY, fieldErrorsOf as vmErrorsOf } from "../../actions/vm/create.ts";
import {
  CONTAINER_DISK_DEFAULT,
  CONTAINER_MEMORY_DEFAULT,
  CONTAINER_VCPUS_DEFAULT,
} from "../../api/gen/limits.ts";
import type { Network } from "../../api/model.ts";
import { useVm } from "../../live/index.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Command } from "../../ui/Command.tsx";
import { Fold, optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { bytes, words } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { defaultNics } from "../newVm/DeviceFields.tsx";
import { MetadataFields } from "../parts/Metadata.tsx";
import { Fields } from "./Fields.tsx";
import { StoreSecret, useSecrets } from "./Secrets.tsx";
import { SourceFields, useTransfer } from "./Source.tsx";

/** The form for a new container. `template` preselects an existing image. */
export default function NewContainer({
  networks,
  template,
}: {
  networks: readonly Network[];
  template: string;
}) {
  const names = networks.map(network => network.name);
  const [vm, changeVm] = useValues({ ...EMPTY, machine: "", ports: "", nics: defaultNics(names) });
  const [source, changeSource] = useValues<Source>({
    ...NO_SOURCE,
    template,
    from: template ? "template" : "registry",
  });
  const [draft, change] = useValues(draftOf());
  const { secrets, again } = useSecrets();
  const { during, progress } = useTransfer();
  const work = useRun();
  const isTaken = useVm(vm.name) && !work.isBusy && !work.fault;
  useUnsaved(Boolean(vm.name) && !work.isBusy);
  const canPublish = (name?: string) => hasForwards(networks.find(each => each.name === name)?.kind);
  const errors = {
    ...(!words(vm.ports).every(forwardOfPublished) && { ports: "Enter ports such as 8080:80 or 53:53/udp" }),
    ...vmErrorsOf(vm),
    ...(isTaken && { name: "This name is in use" }),
  };
  const field = (key: "name" | "vcpus" | "memory" | "disk" | "ports") => ({
    value: vm[key],
    why: errors[key],
    onChange: (value: string) => changeVm({ [key]: value }),
  });
  const missing = !wordOf(source) ? "Choose an image first" : !vm.name ? "Enter a name first" : undefined;
  const addSecret = (name: string) => {
    change({ secrets: `${draft.secrets} ${name}`.trim() });
    again();
  };
  return (
    <div className="two">
      <div className="form">
        <SourceFields draft={source} change={changeSource} among={["registry", "template", "application"]} />
        <TextField label="Name" required {...field("name")} />
        <div className="sizes">
          <TextField
            label="vCPUs"
            inputMode="numeric"
            placeholder={String(CONTAINER_VCPUS_DEFAULT)}
            {...field("vcpus")}
          />
          <TextField
            label="Memory limit"
            placeholder={bytes(CONTAINER_MEMORY_DEFAULT)}
            {...field("memory")}
          />
          <TextField label="Root disk" placeholder={bytes(CONTAINER_DISK_DEFAULT)} {...field("disk")} />
        </div>
        <Select
          label="Network"
          hint="On a network, the container has its own address with all its ports. A private or NAT network can publish them."
          options={optionsOf(names, "None")}
          value={vm.nics[0]?.network ?? ""}
          onChange={network =>
            changeVm({
              nics: defaultNics([network].filter(Boolean)),
              ...(!canPublish(network) && { ports: "" }),
            })
          }
        />
        {canPublish(vm.nics[0]?.network) && (
          <TextField
            label="Published ports"
            hint="Outside port and container port, such as 8080:80 or 53:53/udp. Separate with spaces."
            {...field("ports")}
          />
        )}
        <Fields draft={draft} change={change} secrets={secrets} button={<StoreSecret onStored={addSecret} />}>
          <Select
            label="Machine"
            options={optionsOf(["q35"], "Built-in")}
            value={vm.machine}
            onChange={machine => changeVm({ machine })}
          />
        </Fields>
        <Fold title="Labels and description">
          <MetadataFields draft={vm} change={changeVm} />
        </Fold>
        <div className="submit">
          <FaultText fault={work.fault} />
          {progress}
          <div className="acts">
            <Button
              name="Create"
              call="TemplateService/CreateVm"
              needs="operator"
              kind="main"
              why={missing ?? Object.values({ ...errors, ...fieldErrorsOf(draft) })[0]}
              isBusy={work.isBusy}
              onClick={() =>
                void work.run(meta => during(transfer => run({ vm, source, draft }, meta, transfer)))
              }
            />
          </div>
        </div>
      </div>
      <div>
        <section className="preview">
          <h2>Equivalent command</h2>
          <Command line={quoted(["poolctl", ...runCommandOf({ vm, source, draft })])} />
        </section>
      </div>
    </div>
  );
}
