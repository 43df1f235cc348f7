import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { backup } from "../../actions/admin/backup.ts";
import { arm, disarm } from "../../actions/admin/pool.ts";
import { commandOf, draftOf, fieldErrorsOf, set } from "../../actions/admin/poolSettings.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { CPU_PROFILES } from "../../actions/placement/cluster.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import type { Pool as PoolRow } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { bytes, duration, exactRate, list } from "../../ui/format.ts";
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
          ["Replicas", `${pool.replicasDefault} by default`],
          [
            "Usable space",
            pool.usableBytes > 0n ? `${bytes(pool.usableFreeBytes)} of ${bytes(pool.usableBytes)} free` : "",
          ],
          ["Disk balancing", pool.diskBalance ? "on" : "off"],
          ["CPU", `${pool.cpuOvercommit} vCPUs per logical CPU`],
          ["CPU profile", pool.cpuProfile],
          [
            "Scrub",
            pool.scrubIntervalMs > 0n
              ? `every ${duration(pool.scrubIntervalMs)}, at ${exactRate(pool.scrubBytesPerS)}`
              : "manual only",
          ],
          [
            "Lost-found data",
            pool.unclaimedKeepMs > 0n ? `deleted after ${duration(pool.unclaimedKeepMs)}` : "kept",
          ],
          ["NBD listen policy", pool.nbdListen && <Text key="nbd">{pool.nbdListen}</Text>],
          ["HA", pool.haDisarmed ? "disarmed" : pool.haBraked ? "recovery on hold" : "armed"],
        ]}
      />
      <div className="acts" style={{ marginTop: 12 }}>
        <Button name="Edit settings" call="PoolService/Set" needs="admin" onClick={() => setOpen(true)} />
        <ActionButton action={backup} target={pool} />
        <ActionButton action={pool.haDisarmed ? arm : disarm} target={pool} />
      </div>
      {isOpen && <EditDialog pool={pool} onClose={() => setOpen(false)} />}
    </>
  );
}

function EditDialog({ pool, onClose }: { pool: PoolRow; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(pool), fieldErrorsOf);
  const run = useRun();
  const canSave = isReady && !run.isBusy;
  return (
    <Dialog title="Pool settings" onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSave && (await run.run(meta => set(changes, meta)))) onClose();
        }}
      >
        <div className="body">
          <TextField label="Name" autoFocus {...field("name")} />
          <div className="sizes">
            <TextField label="Default replicas" inputMode="numeric" {...field("replicas")} />
            <TextField label="vCPUs per logical CPU" inputMode="numeric" {...field("overcommit")} />
          </div>
          <Select
            label="CPU profile"
            hint="Applies at a VM's next boot, unless the VM or its cluster has its own profile."
            options={CPU_PROFILES}
            {...field("cpuProfile")}
          />
          <div className="sizes">
            <TextField
              label="Scrub interval"
              hint="For example, 7d, 12h or “never”."
              {...field("scrubInterval")}
            />
            <TextField label="Scrub rate" hint="Per replica." {...field("scrubRate")} />
          </div>
          <div className="sizes">
            <TextField label="Resync rate" hint="Per disk, or “unlimited”." {...field("resyncRate")} />
            <Select
              label="Disk balancing"
              options={["on", "off"].map(value => ({ value, label: value }))}
              {...field("diskBalance")}
            />
          </div>
          <TextField
            label="Recovery time"
            hint="Silence after which the VMs of a host restart elsewhere, from 5s to 5m."
            {...field("recoveryTime")}
          />
          <TextField
            label="Lost-found retention"
            hint="How long data that belongs to no volume is kept. For example, 28d, or “never” to disable deletion."
            {...field("unclaimedKeep")}
          />
          <TextField
            label="NBD listen policy"
            hint="Where operators may serve NBD: “any”, “none”, or a directory, a port range or both, such as /run/pool-nbd,10809-10899."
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
