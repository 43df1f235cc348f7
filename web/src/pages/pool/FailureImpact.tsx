import { Link } from "react-router";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { arm, resumeRecovery } from "../../actions/admin/pool.ts";
import { client } from "../../api/client.ts";
import type { HaPlanResponse } from "../../api/gen/pool/v1/pool_pb.ts";
import { PoolService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { isUp } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { count, list } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";

/** Describes the impact if `fail` more hosts failed. */
export function FailureImpact({ fail }: { fail: number }) {
  const hosts = useLive(pool => pool.hosts);
  const placed = useLive(pool => pool.vms).filter(vm => vm.host);
  // Reload the HA plan whenever one of its inputs changes.
  const about = [
    fail,
    placed.filter(vm => vm.state === "running").length,
    placed.filter(vm => vm.ha === "none").map(vm => vm.name),
    hosts.map(host => `${host.name} ${host.state} ${host.duty}`),
  ];
  const { value } = useQuery(
    async signal => ({ fail, plan: await client(PoolService).haPlan({ fail }, { signal }) }),
    about,
  );
  const pool = useLive(snapshot => snapshot.pool);
  if (pool?.haDisarmed)
    return (
      <>
        <p>
          HA is disarmed: if a host fails, its VMs stay down until HA is armed and the host is confirmed dead.
        </p>
        <ActionButton action={arm} target={pool} />
      </>
    );
  if (pool?.haBraked)
    return (
      <>
        <p>
          HA recovery is on hold because most hosts became unreachable at once. Check them, then resume HA.
        </p>
        <ActionButton action={resumeRecovery} target={pool} />
      </>
    );
  if (!value) return <p>&nbsp;</p>;
  if (hosts.filter(host => isUp(host) && !host.witness).length < 2)
    return <p>High availability requires more than one host.</p>;
  return <Outcome {...value} />;
}

function Outcome({ plan, fail }: { plan: HaPlanResponse; fail: number }) {
  if (plan.losesQuorum)
    return (
      <p>
        If {fail === 1 ? "one more voter" : `${fail} more voters`} failed, the pool would lose quorum: highly
        available VMs would pause, and no changes would be possible.
      </p>
    );
  const { noRestart } = plan;
  const stayDown = noRestart.length > 0 && (
    <p>
      Without automatic restart, <Text>{list(noRestart)}</Text>{" "}
      {noRestart.length === 1 ? "stays down if its host fails" : "stay down if their host fails"}.
    </p>
  );
  if (plan.unplaced.length === 0 && plan.halted.length > 0)
    return (
      <p>
        If {list(plan.worst)} failed now, <Text>{list(plan.halted)}</Text> could not write to a disk, for lack
        of replicas.
      </p>
    );
  if (plan.unplaced.length === 0)
    return (
      <>
        {plan.vms === 0 && !stayDown && <p>No running VM would be affected by a host failure.</p>}
        {plan.vms > 0 && (
          <p>
            If any {fail === 1 ? "one host failed now, its" : `${fail} hosts failed now, their`} VMs{" "}
            {noRestart.length > 0 && "with automatic restart "}would restart on the other hosts.
          </p>
        )}
        {stayDown}
      </>
    );
  return (
    <>
      <p>
        If {list(plan.worst)} failed now, {plan.unplaced.length} of {count(plan.vms, "VM")} could not be
        restarted.
      </p>
      {stayDown}
      <details>
        <summary className="soft">Affected VMs</summary>
        <ul className="list">
          {plan.unplaced.slice(0, 50).map((vm, at) => (
            <li key={vm}>
              <Link to={`/vms/${encodeURIComponent(vm)}`}>{vm}</Link>
              {plan.reasons[at] && (
                <span className="soft">
                  : <Text>{plan.reasons[at]}</Text>
                </span>
              )}
            </li>
          ))}
        </ul>
      </details>
    </>
  );
}
