import { useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { commandOf, describe, disabledReason, type Exported, save } from "../../actions/vm/export.ts";
import type { Vm, VmSnapshot } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Check } from "../../ui/Form.tsx";
import { capitalized } from "../../ui/format.ts";
import { Glyph } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { SaveFile } from "../parts/SaveFile.tsx";

/** The button that exports a VM or VM snapshot as an appliance. */
export function Export({ vm, snapshot }: { vm: Vm; snapshot?: VmSnapshot }) {
  const [isOpen, setOpen] = useState(false);
  const [keepMacs, setKeepMacs] = useState(false);
  const exported = { vm, snapshot, keepMacs };
  return (
    <>
      <Button
        name="Export"
        call="VolumeService/Export"
        needs="operator"
        why={disabledReason(exported)}
        onClick={() => setOpen(true)}
      />
      {isOpen && (
        <SaveFile
          title={`Export ${vm.name}`}
          command={commandOf(exported)}
          save={(tell, signal) => save(exported, tell, signal)}
          onClose={() => setOpen(false)}
        >
          <p>Exports an appliance (.ova) with all disks.</p>
          <Check label="Keep MAC addresses" value={keepMacs} onChange={setKeepMacs} />
          <Warnings exported={exported} />
        </SaveFile>
      )}
    </>
  );
}

function Warnings({ exported }: { exported: Exported }) {
  const { value, fault } = useQuery(signal => describe(exported, signal), commandOf(exported));
  if (fault) return <FaultText fault={fault} />;
  return (
    <div aria-live="polite">
      {value?.warnings.map(line => (
        <p key={line}>
          {line.startsWith("warning:") && <Glyph tone="warn" />} <Text>{capitalized(line)}</Text>
        </p>
      ))}
    </div>
  );
}
