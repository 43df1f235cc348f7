import { useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { createJoinToken } from "../../actions/host/host.ts";
import { useRun } from "../../actions/useRun.ts";
import { PORT_DEFAULT } from "../../api/gen/limits.ts";
import type { JoinToken } from "../../api/model.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { moment } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";

/** Creates a join token and shows the commands to run on the new host. */
export function AddHost({ onCreated }: { onCreated?: (token: bigint) => void }) {
  const [token, setToken] = useState<JoinToken>();
  const run = useRun();
  const make = () =>
    run.run(async meta => {
      const created = await createJoinToken(meta);
      setToken(created);
      onCreated?.(created.id);
      return {};
    });
  return (
    <>
      <Button
        name="Add host"
        call="HostService/CreateJoinToken"
        needs="admin"
        isBusy={run.isBusy}
        onClick={() => void make()}
      />
      <FaultText fault={run.fault} />
      {token && <Join token={token} onClose={() => setToken(undefined)} />}
    </>
  );
}

function Join({ token, onClose }: { token: JoinToken; onClose: () => void }) {
  const place = ["--data", "/var/lib/poold", "--host-name", "NAME", "--listen", `ADDRESS:${PORT_DEFAULT}`];
  return (
    <Dialog title="Add host" onClose={onClose}>
      <div className="body">
        <p>
          Install the packages on the new host. Then run these commands there, replacing NAME and ADDRESS with
          the host's name and IP address:
        </p>
        <Command line={quoted(["poold", "join", ...place, token.token])} />
        <Command line="systemctl enable --now poold" />
        <p>
          The token is shown only once and is valid for one host until {moment(token.expiresMs)}. The host
          appears here when it has joined.
        </p>
      </div>
      <div className="acts">
        <button type="button" className="btn main" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
