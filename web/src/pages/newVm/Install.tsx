import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import { fieldErrorsOf } from "../../actions/vm/create.ts";
import {
  basicsOf,
  commandOf,
  FIRST,
  type Installation,
  install,
  requestOf,
  sizesOf,
} from "../../actions/vm/install.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Command } from "../../ui/Command.tsx";
import { Choice, Fold, optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { MetadataFields } from "../parts/Metadata.tsx";
import { ImportIso } from "../templates/Images.tsx";
import { useImages } from "../templates/useImages.ts";
import { GUEST_SYSTEMS, PcFields } from "../vm/PcFields.tsx";
import { DeviceFields, defaultNics } from "./DeviceFields.tsx";
import type { TextKey } from "./Options.tsx";
import { brief, FIELD_OF, Placement, usePlan } from "./Placement.tsx";

/** The form for a VM that is installed from an ISO image. */
export function Install({ networks }: { networks: readonly string[] }) {
  const [draft, change] = useValues<Installation>({ ...FIRST, nics: defaultNics(networks) });
  const images = useImages();
  const run = useRun();
  const fieldErrors: Partial<Record<keyof Installation, string>> = fieldErrorsOf(basicsOf(draft));
  const [fieldError] = Object.values(fieldErrors);
  const plan = usePlan(draft, now =>
    Object.keys(fieldErrorsOf(basicsOf(now))).length > 0 ? undefined : requestOf(now),
  );
  const blockers = plan?.blockers ?? [];
  useUnsaved(Boolean(draft.name) && !run.isBusy);
  const field = (key: TextKey<Installation>) => ({
    value: draft[key],
    why: fieldErrors[key] ?? blockers.find(each => FIELD_OF[each.detail?.reason ?? ""] === key)?.message,
    onChange: (value: string) => change({ [key]: value }),
  });
  const missing = !draft.iso ? "Choose an ISO image first" : !draft.name ? "Enter a name first" : undefined;
  const sizes = sizesOf(draft.os);
  return (
    <div className="two">
      <div className="form">
        <Select label="ISO image" options={optionsOf(images.cds, "Choose or import one")} {...field("iso")} />
        <div className="acts">
          <ImportIso onImported={iso => change({ iso: draft.iso || iso })} />
        </div>
        <Choice label="Operating system" options={GUEST_SYSTEMS} {...field("os")} />
        <TextField label="Name" required {...field("name")} />
        <div className="sizes">
          <TextField label="vCPUs" inputMode="numeric" placeholder={sizes.vcpus} {...field("vcpus")} />
          <TextField label="Memory" placeholder={sizes.memory} {...field("memory")} />
          <TextField label="Disk" placeholder={sizes.disk} {...field("disk")} />
        </div>
        <DeviceFields draft={draft} change={change} networks={networks} />
        <Fold title="Labels and description">
          <MetadataFields draft={draft} change={change} />
        </Fold>
        <details>
          <summary>Advanced</summary>
          <div className="form">
            <Select
              label="Second CD"
              hint="For example the virtio drivers for Windows."
              options={optionsOf(images.cds, "none")}
              {...field("drivers")}
            />
            <PcFields field={field} first={FIRST} />
          </div>
        </details>
        <FaultText fault={run.fault ?? images.fault} />
        <div className="acts">
          <Button
            name="Create"
            call="VmService/Create"
            needs="operator"
            kind="main"
            why={missing ?? fieldError ?? blockers.map(brief)[0]}
            isBusy={run.isBusy}
            onClick={() => void run.run(meta => install(draft, meta))}
          />
        </div>
      </div>
      <div>
        <section>
          <h2>Placement</h2>
          {plan && <Placement plan={plan} />}
        </section>
        <section className="preview">
          <h2>Equivalent command</h2>
          <Command line={quoted(["poolctl", ...commandOf(draft)])} />
          <Command line={quoted(["poolctl", "vm", "start", draft.name || "NAME", "--console"])} />
        </section>
      </div>
    </div>
  );
}
