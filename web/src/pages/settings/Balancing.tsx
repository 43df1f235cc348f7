import { ActionButton } from "../../actions/ActionButton.tsx";
import { balance } from "../../actions/admin/pool.ts";
import { commandOf, draftOf, fieldErrorsOf, set } from "../../actions/admin/poolSettings.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useDraft } from "../../actions/useDraft.ts";
import type { Pool } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { TextField } from "../../ui/Form.tsx";
import { duration } from "../../ui/format.ts";
import { BalancePlan } from "../pool/BalancePlan.tsx";

export function Balancing() {
  const pool = useLive(snapshot => snapshot.pool);
  if (!pool) return null;
  return (
    <>
      <p>
        {pool.balanceIntervalMs > 0n
          ? `Every ${duration(pool.balanceIntervalMs)}, VMs are live-migrated if the reserved memory of two hosts differs by more than ${pool.balanceThresholdPercent} percentage points.`
          : "Off. VMs are balanced only when you choose “Rebalance”."}
      </p>
      <div className="acts" style={{ marginTop: 12 }}>
        <DialogButton name="Configure" call="PoolService/Set" needs="admin">
          {close => <Edit pool={pool} onClose={close} />}
        </DialogButton>
        <ActionButton action={balance} target={pool}>
          <BalancePlan />
        </ActionButton>
      </div>
    </>
  );
}

function Edit({ pool, onClose }: { pool: Pool; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(pool), fieldErrorsOf);
  return (
    <FormDialog
      title="Automatic balancing"
      verb="Save"
      isReady={isReady}
      command={isReady ? commandOf(changes) : []}
      submit={meta => set(changes, meta)}
      onClose={onClose}
    >
      <TextField label="Interval" hint="For example, 15m, 1h or “never”." {...field("balanceInterval")} />
      <TextField
        label="Threshold"
        hint="VMs are migrated if two hosts' reserved memory differs by more percentage points than this."
        inputMode="numeric"
        {...field("balanceThreshold")}
      />
    </FormDialog>
  );
}
