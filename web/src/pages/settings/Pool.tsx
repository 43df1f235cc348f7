import { useState } from "react";
import { ActionButton, Button, FaultText } from "../../actions/ActionButton.tsx";
import { backup } from "../../actions/backup.ts";
import { arm, disarm } from "../../actions/pool.ts";
import { commandOf, draftOf, mistakesOf, set } from "../../actions/poolSettings.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import type { Pool as PoolRow } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { duration, list, rate } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";

export function Pool() {
  const pool = useLive(snapshot => snapshot.pool);
  const [isOpen, setOpen] = useState(false);
  if (!pool) return null;
  return (
    <>
      <Facts
        facts={[
          ["Name", <Text key="name">{pool.name}</Text>],
          ["Leader", pool.leader || "none"],
          ["Voters", list(pool.voters)],
          ["Replicas", `${pool.replicasDefault} of a new volume`],
          ["CPU", `${pool.cpuOvercommit} vCPUs for each logical CPU`],
          ["Guests' CPU", pool.cpuProfile],
          [
            "Scrubs",
            pool.scrubIntervalMs > 0n
              ? `each volume every ${duration(pool.scrubIntervalMs)}, ${rate(pool.scrubBytesPerS)}`
              : "none by themselves",
          ],
          [
            "Unclaimed data",
            pool.unclaimedKeepMs > 0n ? `deleted after ${duration(pool.unclaimedKeepMs)}` : "kept",
          ],
          ["NBD of operators", pool.nbdListen && <Text key="nbd">{pool.nbdListen}</Text>],
          ["Recovery", pool.haDisarmed ? "switched off" : pool.haBraked ? "on hold" : "on"],
        ]}
      />
      <div className="acts" style={{ marginTop: 12 }}>
        <Button name="Change settings" call="PoolService/Set" needs="admin" onClick={() => setOpen(true)} />
        <ActionButton action={backup} target={pool} />
        <ActionButton action={pool.haDisarmed ? arm : disarm} target={pool} />
      </div>
      {isOpen && <Change pool={pool} onClose={() => setOpen(false)} />}
    </>
  );
}

const PROFILES = [
  { value: "host-common", label: "What all hosts have" },
  { value: "x86-64-v2", label: "x86-64-v2" },
  { value: "x86-64-v2-aes", label: "x86-64-v2 with AES" },
  { value: "x86-64-v3", label: "x86-64-v3" },
  { value: "host", label: "Everything of its host" },
];

function Change({ pool, onClose }: { pool: PoolRow; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(pool), mistakesOf);
  const run = useRun();
  const canSave = isReady && !run.isBusy;
  return (
    <Dialog title="Settings of the pool" onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSave && (await run.run(meta => set(changes, meta)))) onClose();
        }}
      >
        <div className="body">
          <TextField label="Name" autoFocus {...field("name")} />
          <div className="sizes">
            <TextField label="Replicas of a new volume" inputMode="numeric" {...field("replicas")} />
            <TextField label="vCPUs for each logical CPU" inputMode="numeric" {...field("overcommit")} />
          </div>
          <Select
            label="CPU that guests see"
            hint="From their next boot on, unless a VM or cluster has its own setting."
            options={PROFILES}
            {...field("cpuProfile")}
          />
          <div className="sizes">
            <TextField
              label="Scrub each volume after"
              hint="Such as 7d or 12h, or “never”."
              {...field("scrubInterval")}
            />
            <TextField label="Speed of a scrub" hint="For each replica." {...field("scrubRate")} />
          </div>
          <TextField
            label="Delete data that no volume claims after"
            hint="Hosts may store some when an older state was recovered. Such as 28d, or “never”."
            {...field("unclaimedKeep")}
          />
          <TextField
            label="NBD listen policy"
            hint="Where operators may serve NBD: “any”, “none”, or a folder, a port range or both, such as /run/pool-nbd,10809-10899."
            {...field("nbdListen")}
          />
          {isReady && <Command line={quoted(["poolctl", ...commandOf(changes)])} />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!canSave || undefined}>
            {run.fault ? "Try again" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
