import { useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { commandOf, refuses, save } from "../../actions/export.ts";
import type { Vm, VmSnapshot } from "../../api/gen/pool/v1/pool_pb.ts";
import { Check } from "../../ui/Form.tsx";
import { SaveFile } from "../parts/SaveFile.tsx";

/** The button that makes an appliance of a VM, as it is or as it was. */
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
        why={refuses(exported)}
        onClick={() => setOpen(true)}
      />
      {isOpen && (
        <SaveFile
          title={`Export ${vm.name}`}
          command={commandOf(exported)}
          save={(tell, signal) => save(exported, tell, signal)}
          onClose={() => setOpen(false)}
        >
          <p>
            You get an appliance (.ova) with all disks, with devices for VMware and Proxmox. For VirtualBox,
            run the command with --target virtualbox. The guest's network configuration may depend on its MAC
            addresses.
          </p>
          <Check label="Keep the MAC addresses" value={keepMacs} onChange={setKeepMacs} />
        </SaveFile>
      )}
    </>
  );
}
