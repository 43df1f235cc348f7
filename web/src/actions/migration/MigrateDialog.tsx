import { useState } from "react";
import { client } from "../../api/client.ts";
import { type MigrationPlan, MigrationService, VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { reasonsOf } from "../../display.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select } from "../../ui/Form.tsx";
import { duration } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { FaultText } from "../FaultText.tsx";
import { useRun } from "../useRun.ts";
import { migrate, POLICIES } from "./migration.ts";

interface Properties {
  vm: string;
  /** Preselected target host; if empty, the best host is preselected. */
  target: string;
  onClose: () => void;
}

/** Lists the possible target hosts of a VM and the predicted duration of the migration. */
export function MigrateDialog({ vm, target, onClose }: Properties) {
  const [wanted, setWanted] = useState(target);
  const [policy, setPolicy] = useState("default");
  const explained = useQuery(signal => client(VmService).explain({ ref: vm }, { signal }), [vm]);
  const hosts = explained.value?.hosts.filter(host => host.host !== explained.value?.host);
  const best =
    hosts?.filter(host => host.fits).toSorted((one, other) => one.rank - other.rank)[0]?.host ?? "";
  const chosen = wanted || best;
  const plan = useQuery<MigrationPlan | undefined>(
    async signal =>
      chosen ? client(MigrationService).plan({ vm, target: chosen, policy }, { signal }) : undefined,
    [vm, chosen, policy],
  );
  const run = useRun();
  // Ignore a plan that was computed for the previously selected host.
  const known = plan.value?.target === chosen ? plan.value : undefined;
  const isReady = Boolean(chosen) && known?.blockers.length === 0 && !run.isBusy;
  const submit = async () => {
    if (isReady && (await run.run(meta => migrate.run({ vm, target: chosen, policy }, meta)))) onClose();
  };
  return (
    <Dialog
      title={
        <>
          Migrate <Text>{vm}</Text>
        </>
      }
      onClose={onClose}
    >
      <form
        onSubmit={event => {
          event.preventDefault();
          void submit();
        }}
      >
        <div className="body">
          {!hosts && !explained.fault && <Loading rows={3} />}
          <FaultText fault={explained.fault} />
          {hosts && (
            <fieldset>
              <legend className="unseen">Target host</legend>
              {hosts.map(host => (
                <label className="choice" key={host.host}>
                  <input
                    type="radio"
                    name="target"
                    checked={host.host === chosen}
                    disabled={!host.fits}
                    onChange={() => setWanted(host.host)}
                  />
                  <span>
                    <b>
                      <Text>{host.host}</Text>
                    </b>{" "}
                    <span className="soft">
                      <Text>
                        {host.fits ? (host.host === best ? "recommended" : "fits") : reasonsOf(host)}
                      </Text>
                    </span>
                  </span>
                </label>
              ))}
            </fieldset>
          )}
          {hosts && !best && <p>No host can run this VM now, for the reasons above.</p>}
          {known && <Forecast plan={known} />}
          {best && (
            <details>
              <summary className="soft">Advanced</summary>
              <Select
                label="Migration policy"
                hint={POLICIES.find(each => each.value === policy)?.effect}
                options={POLICIES}
                value={policy}
                onChange={setPolicy}
              />
            </details>
          )}
          <FaultText fault={run.fault ?? (explained.fault ? undefined : plan.fault)} />
          {chosen && (
            <details>
              <summary className="soft">Equivalent command</summary>
              <Command line={quoted(["poolctl", ...migrate.command({ vm, target: chosen, policy })])} />
            </details>
          )}
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.isBusy ? "Migrate…" : run.fault ? "Try again" : "Migrate"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

function Forecast({ plan }: { plan: MigrationPlan }) {
  if (plan.blockers.length > 0) {
    return (
      <div>
        {plan.blockers.map(blocker => (
          <p className="bad" key={blocker}>
            <Text>{blocker}</Text>
          </p>
        ))}
      </div>
    );
  }
  return (
    <p role="status">
      The VM keeps running while its memory is copied
      {plan.predictedMs > 0 && `, which takes about ${duration(plan.predictedMs)}`}. It is then paused
      {plan.predictedBlackoutMs > 0 ? ` for about ${duration(plan.predictedBlackoutMs)}` : " briefly"}.
      Network connections stay open.
      {plan.waitsFor && (
        <>
          {" "}
          Waiting to start: <Text>{plan.waitsFor}</Text>
        </>
      )}
    </p>
  );
}
