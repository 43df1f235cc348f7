import { useState } from "react";
import { Link } from "react-router";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { remove } from "../../actions/template/kernel.ts";
import { useTitle } from "../../live/index.ts";
import { bytes, count } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";
import { Import } from "../parts/Import.tsx";
import { useImages } from "./useImages.ts";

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
export default function Images() {
  useTitle("ISO images");
  const { images, fault } = useImages();
  const [isOpen, setOpen] = useState(false);
  return (
    <section>
      <div className="head">
        <div>
          <h1>ISO images</h1>
          <p>
            CDs to <Link to="/vms/new?iso">install a VM</Link> from, and firmware and kernel images.
          </p>
        </div>{" "}
        <div className="acts">
          <ImportIso />
          <Button
            name="Import kernel or initrd"
            call="UploadService/Import"
            needs="operator"
            onClick={() => setOpen(true)}
          />
        </div>
      </div>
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
      {isOpen && <Import kind="image" isKernel onClose={() => setOpen(false)} />}
    </section>
  );
}
