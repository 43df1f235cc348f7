import { useState } from "react";
import { Link } from "react-router";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { rekey, rekeyCommandOf } from "../../actions/host/host.ts";
import { useRun } from "../../actions/useRun.ts";
import type { JoinToken } from "../../api/model.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { moment } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** Creates a rekey token and shows the command to run on the host. */
export function Rekey({ host }: { host: string }) {
  const [token, setToken] = useState<JoinToken>();
  const run = useRun();
  const make = () =>
    run.run(async meta => {
      setToken(await rekey(host, meta));
      return {};
    });
  return (
    <>
      <Button
        name="Replace host key"
        call="HostService/Rekey"
        needs="admin"
        command={quoted(["poolctl", ...rekeyCommandOf(host)])}
        isBusy={run.isBusy}
        onClick={() => void make()}
      />
      <FaultText fault={run.fault} />
      {token && <Redeem host={host} token={token} onClose={() => setToken(undefined)} />}
    </>
  );
}

function Redeem({ host, token, onClose }: { host: string; token: JoinToken; onClose: () => void }) {
  return (
    <Dialog title={<Text>{`Replace the key of ${host}`}</Text>} onClose={onClose}>
      <div className="body">
        <p>
          Use this if the key was lost or stolen. Run on <Text>{host}</Text>:
        </p>
        <Command line={quoted(["poold", "rekey", "--data", "/var/lib/poold", token.token])} />
        <p>
          The host's VMs keep running, and the old key is rejected from then on. The token is shown only once
          and is valid until {moment(token.expiresMs)}.
        </p>
        <p>
          After a theft, also <Link to="/settings/certificates">rotate the CA</Link>: its key was on the same
          disk.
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
