import { useState } from "react";
import { Button, FaultText } from "../../actions/ActionButton.tsx";
import { createJoinToken } from "../../actions/host.ts";
import { useRun } from "../../actions/useRun.ts";
import type { JoinToken } from "../../api/gen/pool/v1/pool_pb.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { moment } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";

/** Makes a token with which one more host joins, and shows what has to be run there. */
export function AddHost() {
  const [token, setToken] = useState<JoinToken>();
  const run = useRun();
  const make = () =>
    run.run(async meta => {
      setToken(await createJoinToken(meta));
      return {};
    });
  return (
    <>
      <Button
        name="Add a host"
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
  const place = ["--data", "/var/lib/poold", "--host-name", "NAME", "--listen", "ADDRESS:7443"];
  return (
    <Dialog title="Add a host" onClose={onClose}>
      <div className="body">
        <p>Install the packages on the new host. Then run there, with its own name and address:</p>
        <Command line={quoted(["poold", "join", ...place, token.token])} />
        <Command line="systemctl enable --now poold" />
        <p>
          The token is shown only now, and good for one host until {moment(token.expiresMs)}. The host appears
          here as soon as it has joined.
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
