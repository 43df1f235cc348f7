import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { useRun } from "../../actions/useRun.ts";
import { commandOf, disabledReason, fieldErrorOf, serve, stop } from "../../actions/volume/nbd.ts";
import type { Volume } from "../../api/model.ts";
import { isUp } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** Starts and stops a volume's NBD server. */
export function Nbd({ volume }: { volume: Volume }) {
  const [isOpen, setOpen] = useState(false);
  const { nbd } = volume;
  if (nbd) {
    return (
      <>
        <p className="wrap">
          <Text>{nbd.uri || nbd.problem || `${nbd.state} on ${nbd.host}`}</Text>
        </p>
        <div className="acts" style={{ marginTop: 12 }}>
          <ActionButton action={stop} target={volume} />
        </div>
      </>
    );
  }
  return (
    <>
      <p className="soft">Programs such as qemu and nbdcopy can access the volume while no VM uses it.</p>
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Serve over NBD"
          call="VolumeService/ServeNbd"
          needs="operator"
          why={disabledReason(volume)}
          onClick={() => setOpen(true)}
        />
      </div>
      {isOpen && <Serve volume={volume} onClose={() => setOpen(false)} />}
    </>
  );
}

function Serve({ volume, onClose }: { volume: Volume; onClose: () => void }) {
  const hosts = useLive(pool => pool.hosts)
    .filter(host => isUp(host) && !host.witness)
    .map(host => host.name);
  const [chosen, setChosen] = useState("");
  const [listen, setListen] = useState(`unix:/run/${volume.name}.sock`);
  const run = useRun();
  const place = { host: chosen || (hosts[0] ?? ""), listen: listen.trim() };
  const fieldError = fieldErrorOf(place);
  const isReady = !fieldError && !run.isBusy;
  return (
    <Dialog
      title={
        <>
          Serve <Text>{volume.name}</Text> over NBD
        </>
      }
      onClose={onClose}
    >
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (isReady && (await run.run(meta => serve(volume, place, meta)))) onClose();
        }}
      >
        <div className="body">
          <p>
            NBD has no authentication: any client that can connect can read and write the whole volume. A Unix
            socket is accessible only to root on its host.
          </p>
          <Select
            label="Host"
            options={hosts.map(value => ({ value, label: value }))}
            value={place.host}
            onChange={setChosen}
          />
          <TextField
            label="Address"
            hint="unix:PATH, or IP:PORT on a trusted network."
            why={fieldError || undefined}
            value={listen}
            onChange={setListen}
          />
          <Command line={quoted(["poolctl", ...commandOf(volume, place)])} />
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.fault ? "Try again" : "Serve"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
