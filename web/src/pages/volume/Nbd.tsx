import { useState } from "react";
import { ActionButton, Button, FaultText } from "../../actions/ActionButton.tsx";
import { commandOf, mistakeOf, refuses, serve, stop } from "../../actions/nbd.ts";
import { useRun } from "../../actions/useRun.ts";
import type { Volume } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { isUp } from "../../words.ts";

/** Other programs than VMs read and write a volume over NBD. */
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
      <p className="soft">Programs such as qemu and nbdcopy can use it while no VM does.</p>
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Serve it over NBD"
          call="VolumeService/ServeNbd"
          needs="operator"
          why={refuses(volume)}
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
  const mistake = mistakeOf(place);
  const isReady = !mistake && !run.isBusy;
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
            NBD has no authentication: whoever can connect can read and write the whole volume. A unix socket
            is open to root of its host only.
          </p>
          <Select
            label="Host"
            options={hosts.map(value => ({ value, label: value }))}
            value={place.host}
            onChange={setChosen}
          />
          <TextField
            label="Address"
            hint="unix:PATH, or IP:PORT for a network that you trust."
            why={mistake || undefined}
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
            {run.fault ? "Try again" : "Serve it"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
