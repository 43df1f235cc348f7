import { useEffect, useRef, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton } from "../actions/ActionButton.tsx";
import type { Action } from "../actions/action.ts";
import { FaultText } from "../actions/FaultText.tsx";
import { drain, restore, uncordon } from "../actions/host/host.ts";
import type { DrainPlan } from "../api/gen/pool/v1/pool_pb.ts";
import type { Host, Migration, Vm } from "../api/model.ts";
import { hostPath, hostSentence, isUp, vmPath } from "../display.ts";
import { useHost, useIsReady, useLive, useTitle } from "../live/index.ts";
import { copiedPermille } from "../migration/progress.ts";
import { Command } from "../ui/Command.tsx";
import { bytes, capitalized, count, duration, list } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Bar, Glyph, State } from "../ui/State.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { useDrainPlan } from "./host/useDrainPlan.ts";
import { NotFound } from "./parts/NotFound.tsx";

/** Shows a host's drain plan, then the progress per VM, and the impact on volumes while the host is off. */
export default function Drain() {
  const { name = "" } = useParams();
  const host = useHost(name);
  const isReady = useIsReady();
  useTitle(`Drain ${name}`);
  if (!isReady) return <Loading />;
  if (!host) return <NotFound object={`host ${name}`} noun="host" list="/" />;
  return isUp(host) ? <DrainDetails host={host} /> : <Off host={host} />;
}

/** A plan assumes a running host, so a host that is off shows the present health of the volumes instead. */
function Off({ host }: { host: Host }) {
  const byHealth = Map.groupBy(
    useLive(pool => pool.volumes).filter(volume => volume.health !== "healthy"),
    volume => volume.health,
  );
  return (
    <>
      <div className="head">
        <div>
          <h1>{host.name} is not up</h1>
          <p role="status">
            {hostSentence(host)} {host.vms.length > 0 && "Its VMs cannot be live-migrated."}
          </p>
        </div>
        <div className="acts">
          <Link className="btn" to={hostPath(host.name)}>
            Open {host.name}
          </Link>
        </div>
      </div>
      {[...byHealth].map(([health, { length }]) => (
        <p key={health}>
          <Glyph tone="warn" />{" "}
          <Link
            to={`/volumes?health=${health}`}
          >{`${count(length, "volume is", "volumes are")} ${health}`}</Link>
        </p>
      ))}
    </>
  );
}

/** Leads to the host's page afterwards, because this page would offer the next drain. */
const leaving = (action: Action<Host>): Action<Host> => ({
  ...action,
  run: async (host, meta) => ({ ...(await action.run(host, meta)), path: hostPath(host.name) }),
});

const useDrainTask = (host: Host) =>
  useLive(pool =>
    pool.tasks.find(each => each.kind === "host.drain" && each.objects.includes(`host ${host.name}`)),
  );

function DrainDetails({ host }: { host: Host }) {
  const vms = useLive(pool => pool.vms).filter(vm => vm.host === host.name);
  const isActive = host.duty === "active" || host.duty === "cordoned" || !host.duty;
  const plan = useDrainPlan(host, isActive ? vms.map(vm => vm.id) : []);
  // A partial drain ends with the host cordoned. Keep showing its result instead of the plan.
  const [isBegun, setBegun] = useState(false);
  const taskId = useDrainTask(host)?.id;
  const knownTaskId = useRef(taskId);
  useEffect(() => {
    if (host.duty !== "cordoned") setBegun(!isActive);
    // A short drain can begin and end between two updates, so that only its task shows it.
    else if (taskId !== undefined && taskId !== knownTaskId.current) setBegun(true);
    knownTaskId.current = taskId;
  }, [host.duty, isActive, taskId]);
  if (!plan.value) return plan.fault ? <FaultText fault={plan.fault} /> : <Loading />;
  return isActive && !isBegun ? (
    <Plan host={host} plan={plan.value} />
  ) : (
    <Progress host={host} plan={plan.value} vms={vms} />
  );
}

function Plan({ host, plan }: { host: Host; plan: DrainPlan }) {
  const { moves, stays } = plan;
  const action = drain(stays.length > 0);
  const title =
    moves.length + stays.length === 0
      ? `${host.name} has no VMs`
      : `${count(moves.length, "VM")} will migrate${stays.length > 0 ? `, ${stays.length} will stay` : ""}`;
  const how = moves.length > 0 ? " VMs are live-migrated one at a time." : "";
  return (
    <>
      <div className="head">
        <div>
          <h1>Drain {host.name}?</h1>
          <p>
            {title}.{how} No new VMs or replicas are placed on {host.name} until it exits maintenance.
          </p>
        </div>
        <div className="acts">
          <Link className="btn" to={hostPath(host.name)}>
            Cancel
          </Link>
          <ActionButton action={action} target={host} kind="main" />
        </div>
      </div>
      {stays.length > 0 && (
        <section>
          <h2>VMs that cannot migrate</h2>
          <BlockedVms plan={plan} />
        </section>
      )}
      <section>
        <h2>Impact while the host is off</h2>
        <VolumeImpact plan={plan} />
      </section>
      {moves.length > 0 && (
        <section>
          <h2>VMs to migrate</h2>
          <ul className="list">
            {moves.map(move => (
              <li key={move.vm} className="row">
                <Link to={vmPath(move.vm)}>
                  <Text>{move.vm}</Text>
                </Link>
                <span className="soft">to {move.target}</span>
              </li>
            ))}
          </ul>
        </section>
      )}
      <section>
        <h2>Equivalent command</h2>
        <Command line={quoted(["poolctl", ...action.command(host)])} />
      </section>
    </>
  );
}

function BlockedVms({ plan }: { plan: DrainPlan }) {
  return (
    <ul className="list">
      {plan.stays.map(each => (
        <li key={each.vm}>
          <Glyph tone="warn" />{" "}
          <Link to={vmPath(each.vm)}>
            <Text>{each.vm}</Text>
          </Link>
          : <Text>{each.reason}</Text> {each.remedy && <Text>{each.remedy}</Text>}
        </li>
      ))}
    </ul>
  );
}

function VolumeImpact({ plan }: { plan: DrainPlan }) {
  const { volumesShort, volumesUnavailable, stopObstacles } = plan;
  if (volumesShort === 0 && volumesUnavailable.length + stopObstacles.length === 0)
    return <p>No volume loses an in-sync replica.</p>;
  return (
    <>
      {stopObstacles.map(text => (
        <p key={text} className="bad">
          <Glyph tone="bad" /> <Text>{`${capitalized(text)}.`}</Text>
        </p>
      ))}
      {volumesUnavailable.length > 0 && (
        <p className="bad">
          <Glyph tone="bad" /> {list(volumesUnavailable)} will be unavailable: the only complete replica is on
          this host.
        </p>
      )}
      {volumesShort > 0 && (
        <p>
          {count(volumesShort, "volume")} will be missing one replica. Replicas resync when the host returns.
        </p>
      )}
    </>
  );
}

interface Item {
  name: string;
  memory: number;
  /** Determines the row's position. Migrating VMs come first. */
  stage: "migrating" | "waiting" | "blocked" | "migrated";
  migration: Migration | undefined;
  why: string;
}

function Progress({ host, plan, vms }: { host: Host; plan: DrainPlan; vms: readonly Vm[] }) {
  const migrations = useLive(pool => pool.migrations);
  const task = useDrainTask(host);
  const all = useLive(pool => pool.vmByName);
  const begun = task?.createdMs ?? 0n;
  const here = new Set(vms.map(vm => vm.name));
  const left = vms.map(vm => itemOf(vm, plan, migrations));
  const moved = migrations
    .filter(
      each =>
        each.source === host.name && each.outcome === "done" && !here.has(each.vm) && each.startedMs >= begun,
    )
    .map<Item>(migration => ({
      name: migration.vm,
      memory: Number(all.get(migration.vm)?.memoryBytes ?? migration.memoryBytes),
      stage: "migrated",
      migration,
      why: "",
    }));
  const order = ["migrating", "blocked", "waiting", "migrated"];
  const items = [...left, ...moved].toSorted(
    (one, other) => order.indexOf(one.stage) - order.indexOf(other.stage),
  );
  const most = useRef(0);
  const now = left.reduce((sum, item) => sum + item.memory, 0);
  most.current = Math.max(most.current, now, now + moved.reduce((sum, item) => sum + item.memory, 0));
  const isEmpty = vms.length === 0;
  const isOver = task !== undefined && task.state !== "running";
  return (
    <>
      <div className="head">
        <div>
          <h1>
            {isEmpty
              ? `${host.name} has no VMs`
              : isOver
                ? `${count(vms.length, "VM")} ${vms.length === 1 ? "remains" : "remain"} on ${host.name}`
                : `Draining ${host.name}`}
          </h1>
          <p role="status">
            {isEmpty
              ? plan.stopObstacles.length > 0
                ? "Do not power off the host yet."
                : "You can power off the host now."
              : `${count(vms.length, "VM")} remaining, ${bytes(now)} of memory.`}
          </p>
        </div>
        <div className="acts">
          <ActionButton action={leaving(host.duty === "cordoned" ? uncordon : restore)} target={host} />
          <Link className="btn" to={hostPath(host.name)}>
            Open {host.name}
          </Link>
        </div>
      </div>
      {task?.obstacle && (
        <p role="status">
          Waiting: <Text>{task.obstacle}</Text>
        </p>
      )}
      {task?.state === "failed" && (
        <div className="fault">
          <Text>{task.error}</Text>
        </div>
      )}
      <section aria-label="Memory of the remaining VMs">
        <Bar permille={most.current > 0 ? (1000 * now) / most.current : 0} moves label="Remaining" />
      </section>
      {isEmpty && (
        <section>
          <h2>Impact while the host is off</h2>
          <VolumeImpact plan={plan} />
        </section>
      )}
      <section>
        <ul className="list">
          {items.map(item => (
            <li key={item.name}>
              <Row item={item} />
            </li>
          ))}
        </ul>
      </section>
    </>
  );
}

function itemOf(vm: Vm, plan: DrainPlan, migrations: readonly Migration[]): Item {
  const migration = migrations.find(each => each.vm === vm.name && each.outcome === "running");
  const stays = plan.stays.find(each => each.vm === vm.name);
  const isMoving = migration !== undefined && migration.phase !== "queued";
  return {
    name: vm.name,
    memory: Number(vm.memoryBytes),
    stage: isMoving ? "migrating" : stays ? "blocked" : "waiting",
    migration,
    why: stays ? `${stays.reason} ${stays.remedy}` : migration?.waitsFor || "queued",
  };
}

function Row({ item }: { item: Item }) {
  const { stage, migration } = item;
  const permille = migration && stage === "migrating" ? copiedPermille(migration) : 0;
  return (
    <>
      <div className="row">
        <span>
          <State
            tone={
              stage === "migrating"
                ? "move"
                : stage === "blocked"
                  ? "warn"
                  : stage === "migrated"
                    ? "ok"
                    : "off"
            }
          >
            {stage}
          </State>{" "}
          <Link to={migration ? `/migrations/${migration.id}` : vmPath(item.name)}>
            <Text>{item.name}</Text>
          </Link>{" "}
          <span className="soft">
            <Text>{migration?.target && stage !== "blocked" ? `to ${migration.target}` : item.why}</Text>
          </span>
        </span>
        <span className="soft">
          {stage === "migrated"
            ? `downtime ${duration(migration?.record?.blackoutMs ?? 0)}`
            : stage === "migrating"
              ? `${Math.floor(permille / 10)} %`
              : bytes(item.memory)}
        </span>
      </div>
      {stage === "migrating" && <Bar permille={permille} moves />}
    </>
  );
}
