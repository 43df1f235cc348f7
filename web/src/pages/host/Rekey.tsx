import { useState } from "react";
import { Link } from "react-router";
import { Button, FaultText } from "../../actions/ActionButton.tsx";
import { rekey, rekeyCommandOf } from "../../actions/host.ts";
import { useRun } from "../../actions/useRun.ts";
import type { JoinToken } from "../../api/gen/pool/v1/pool_pb.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { moment } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** Makes a token with which a host gets another key, and shows what has to be run there. */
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
        name="Replace its key"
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
          This is for a key that was lost or stolen. Run on <Text>{host}</Text>:
        </p>
        <Command line={quoted(["poold", "rekey", "--data", "/var/lib/poold", token.token])} />
        <p>
          Its VMs keep running, and the pool refuses the old key from then on. The token is shown only now,
          and good until {moment(token.expiresMs)}.
        </p>
        <p>
          After a theft also <Link to="/settings/certificates">replace the CA</Link>: its key was on the same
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
