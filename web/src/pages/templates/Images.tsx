import { useState } from "react";
import { ActionButton, Button, FaultText } from "../../actions/ActionButton.tsx";
import { importCommand, remove } from "../../actions/template/kernel.ts";
import { client } from "../../api/client.ts";
import { ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { bytes, count } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { Import } from "../parts/Import.tsx";

/** Loads the pool's images, and again after each change. `cds` names those that may be a CD. */
export function useImages() {
  const newest = useLive(pool => pool.events.find(event => event.object.startsWith("image "))?.revision);
  const { value, fault } = useQuery(signal => client(ImageService).list({}, { signal }), [newest]);
  const images = value?.images ?? [];
  return { images, fault, cds: images.filter(image => image.firmware.length === 0).map(image => image.name) };
}

export function ImportIso({ onImported }: { onImported?: (name: string) => void }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button name="Import ISO" call="UploadService/Import" needs="operator" onClick={() => setOpen(true)} />
      {isOpen && <Import kind="image" onImported={onImported} onClose={() => setOpen(false)} />}
    </>
  );
}

/** Lists the ISO, firmware, kernel and initrd images. */
export function Images() {
  const { images, fault } = useImages();
  return (
    <section>
      <h2>ISO, firmware and kernel images</h2>
      <FaultText fault={fault} />
      {images.length > 0 && (
        <ul className="list" aria-label="Images">
          {images.map(image => (
            <li key={String(image.id)} className="row">
              <span>
                <Text>{image.name}</Text>{" "}
                <span className="soft">
                  {image.firmware.length > 0 && "firmware, "}
                  {bytes(image.sizeBytes)} on {count(image.hosts.length, "host")}
                </span>
              </span>
              <ActionButton action={remove} target={image} />
            </li>
          ))}
        </ul>
      )}
      <div className="tools" style={{ marginTop: 12 }}>
        <ImportIso />
      </div>
      <p className="soft">
        VMs boot the kernel on their disk by default. For direct kernel boot, import a kernel image:
      </p>
      <Command line={quoted(["poolctl", ...importCommand])} />
    </section>
  );
}
