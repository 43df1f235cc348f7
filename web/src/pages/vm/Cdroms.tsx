import { ActionButton } from "../../actions/ActionButton.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { ejectCd, insertCd } from "../../actions/vm/pc.ts";
import type { Vm } from "../../api/model.ts";
import { Text } from "../../ui/Text.tsx";
import { ImportIso } from "../templates/Images.tsx";
import { useImages } from "../templates/useImages.ts";

/** Lists the configured CD drives of a q35 VM. */
export function Cdroms({ vm, drives }: { vm: Vm; drives: readonly string[] }) {
  const { cds } = useImages();
  return (
    <section>
      <h2>CD drives</h2>
      <ul className="list" aria-label="CD drives">
        {[...drives.entries()].map(([drive, image]) => (
          <li key={drive} className="row">
            <span>
              {image ? <Text>{image}</Text> : <span className="soft">empty</span>}
              {vm.pc?.cdroms[drive] === undefined && <span className="soft"> added at the next boot</span>}
            </span>
            {image && <ActionButton action={ejectCd} target={{ vm, image }} />}
          </li>
        ))}
      </ul>
      <div className="acts" style={{ marginTop: 12 }}>
        <PromptButton prompt={insertCd} target={vm} options={cds.filter(image => !drives.includes(image))} />
        <ImportIso />
      </div>
    </section>
  );
}
