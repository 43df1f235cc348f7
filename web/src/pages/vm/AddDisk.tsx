import { useEffect, useRef, useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { addDisk, diskErrorOf, NEW_DISK, type NewDisk } from "../../actions/vm/devices.ts";
import { whyNotFree } from "../../actions/volume/volume.ts";
import type { Vm } from "../../api/model.ts";
import { useLive } from "../../live/index.ts";
import { optionsOf, Select, TextField } from "../../ui/Form.tsx";

/** The button that gives a VM a new or an existing volume. */
export function AddDisk({ vm }: { vm: Vm }) {
  const [part, setPart] = useState<NewDisk>();
  const fields = useRef<HTMLDivElement>(null);
  const isOpen = part !== undefined;
  // Typing replaces the size without another click.
  useEffect(() => {
    const size = isOpen ? fields.current?.querySelector("input") : undefined;
    size?.focus();
    size?.select();
  }, [isOpen]);
  return (
    <div className="acts" style={{ marginTop: 12 }}>
      <Button
        name={addDisk.name}
        call={addDisk.call}
        needs={addDisk.role}
        why={addDisk.disabledReason({ vm, part: NEW_DISK })}
        onClick={() => setPart(NEW_DISK)}
      />
      {part && (
        <FormDialog
          title={`Add a disk to ${vm.name}`}
          verb={addDisk.name}
          isReady={!diskErrorOf(part)}
          command={diskErrorOf(part) ? [] : addDisk.command({ vm, part })}
          call={addDisk.calls?.({ vm, part })[0]}
          submit={meta => addDisk.run({ vm, part }, meta)}
          onClose={() => setPart(undefined)}
        >
          <p>The volume is attached as the VM's last disk.</p>
          <div className="sizes" ref={fields}>
            <DiskFields label="Volume" disk={part} onChange={setPart} />
          </div>
        </FormDialog>
      )}
    </div>
  );
}

export function DiskFields({
  label,
  disk,
  onChange,
}: {
  label: string;
  disk: NewDisk;
  onChange: (disk: NewDisk) => void;
}) {
  const free = useLive(pool => pool.volumes)
    .filter(volume => !whyNotFree(volume) && volume.content !== "firmware" && volume.content !== "memory")
    .map(volume => volume.name);
  return (
    <>
      <Select
        label={label}
        options={optionsOf([...free, disk.volume], "New, empty volume")}
        value={disk.volume}
        onChange={volume => onChange({ ...disk, volume })}
      />
      {!disk.volume && (
        <TextField
          label="Size"
          why={diskErrorOf(disk)}
          value={disk.size}
          onChange={size => onChange({ ...disk, size })}
        />
      )}
    </>
  );
}
