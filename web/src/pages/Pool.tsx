import { Link } from "react-router";
import { ActionButton } from "../actions/ActionButton.tsx";
import { balance } from "../actions/admin/pool.ts";
import type { Host, Vm } from "../api/model.ts";
import { isUp } from "../display.ts";
import { useHosts, useLive, useTitle, useVms } from "../live/index.ts";
import { useMay } from "../live/session.ts";
import { count } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { AddHost } from "./parts/AddHost.tsx";
import { useDismissed } from "./parts/dismissed.ts";
import { Events } from "./parts/Events.tsx";
import { Tasks } from "./parts/Tasks.tsx";
import { Attention } from "./pool/Attention.tsx";
import { BalancePlan } from "./pool/BalancePlan.tsx";
import { FailureImpact } from "./pool/FailureImpact.tsx";
import { FirstSteps } from "./pool/FirstSteps.tsx";
import { Hosts } from "./pool/Hosts.tsx";

/** Event kinds that the overview hides, because another event summarizes them. */
const STEPS = new Set([
  "volume.isr",
  "migration.phase",
  "task.ended",
  "vm.running",
  "vm.desired",
  "volume.service",
]);
const EVENTS_SHOWN = 8;

export default function Pool() {
  useTitle("Pool");
  const hosts = useHosts();
  const vms = useVms();
  const tasks = useLive(pool => pool.tasks);
  const migrations = useLive(pool => pool.migrations);
  const events = useLive(pool => pool.events);
  const pool = useLive(snapshot => snapshot.pool);
  const { isDismissed, dismiss } = useDismissed();
  if (!hosts || !vms) return <Loading rows={8} />;
  const present = tasks
    .filter(task => task.state === "running" || (task.state === "failed" && !isDismissed(task)))
    .slice(0, 8);
  return (
    <>
      <Head hosts={hosts} vms={vms} />
      <div className={present.length > 0 ? "cols" : ""}>
        <section aria-label="Needs attention">
          <Attention />
        </section>
        {present.length > 0 && (
          <section>
            <h2>Current tasks</h2>
            <Tasks tasks={present} migrations={migrations} onDismiss={dismiss} />
          </section>
        )}
      </div>
      {vms.length === 0 && <FirstSteps hosts={hosts.length} />}
      <section>
        <div className="row title">
          <h2>Hosts</h2>
          <div className="acts">
            {pool && hosts.length > 1 && (
              <ActionButton action={balance} target={pool}>
                <BalancePlan />
              </ActionButton>
            )}
            <AddHost />
          </div>
        </div>
        <Hosts hosts={hosts} />
      </section>
      <section>
        <div className="row title">
          <h2>Recent events</h2>
          <Link to="/activity">View all events</Link>
        </div>
        <Events events={events.filter(event => !STEPS.has(event.kind)).slice(0, EVENTS_SHOWN)} />
      </section>
    </>
  );
}

function Head({ hosts, vms }: { hosts: readonly Host[]; vms: readonly Vm[] }) {
  const running = vms.filter(vm => vm.state === "running" || vm.state === "migrating").length;
  const workers = hosts.filter(host => !host.witness);
  const up = workers.filter(isUp).length;
  const where = up === workers.length ? count(up, "host") : `${up} of ${count(workers.length, "host")}`;
  const may = useMay();
  const isStale = useLive(pool => pool.stateAgeMs > 0);
  return (
    <div className="head">
      <div>
        <h1>
          {isStale && "Last known: "}
          {count(running, "VM")} running on {where}
        </h1>
        {!isStale && may("PoolService/HaPlan") && <FailureImpact fail={1} />}
      </div>
    </div>
  );
}
