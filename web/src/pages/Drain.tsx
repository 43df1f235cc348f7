import { useEffect, useRef, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, FaultText } from "../actions/ActionButton.tsx";
import { drain, restore, uncordon } from "../actions/host.ts";
import { client } from "../api/client.ts";
import {
  type DrainPlan,
  type Host,
  HostService,
  type Migration,
  type Vm,
} from "../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../api/useAnswer.ts";
import { useHost, useIsReady, useLive, useTitle } from "../live/index.ts";
import { copiedPermille } from "../migration/progress.ts";
import { Command } from "../ui/Command.tsx";
import { bytes, count, duration, list } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Bar, Glyph, State } from "../ui/State.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { hostPath, isOffForMaintenance, vmPath } from "../words.ts";
import { Gone } from "./parts/Gone.tsx";

/** First what will happen, then one row for each VM, and at the end what is short while the host is off. */
export default function Drain() {
  const { name = "" } = useParams();
  const host = useHost(name);
  const isReady = useIsReady();
  useTitle(`Drain ${name}`);
  if (!isReady) return <Loading />;
  if (!host) return <Gone object={`host ${name}`} noun="host" list="/" />;
  return <Found host={host} />;
}

function Found({ host }: { host: Host }) {
  const vms = useLive(pool => pool.vms).filter(vm => vm.host === host.name);
  const isActive = host.duty === "active" || host.duty === "cordoned" || !host.duty;
  const plan = useAnswer(
    signal => client(HostService).planDrain({ ref: host.name }, { signal }),
    [host.name, host.duty, isActive && vms.map(vm => vm.id)],
  );
  // A drain that leaves VMs behind ends with a cordoned host: whoever has watched it sees what came of it, and no question.
  const [isBegun, setBegun] = useState(false);
  useEffect(() => {
    if (host.duty !== "cordoned") setBegun(!isActive);
  }, [host.duty, isActive]);
  if (!plan.value) return plan.fault ? <FaultText fault={plan.fault} /> : <Loading />;
  return isActive && !isBegun ? (
    <Before host={host} plan={plan.value} />
  ) : (
    <During host={host} plan={plan.value} vms={vms} />
  );
}

function Before({ host, plan }: { host: Host; plan: DrainPlan }) {
  const { moves, stays } = plan;
  const action = drain(stays.length > 0);
  const title =
    moves.length + stays.length === 0
      ? `${host.name} runs no VM`
      : `${count(moves.length, "VM")} ${moves.length === 1 ? "moves" : "move"}${stays.length > 0 ? `, ${stays.length === 1 ? "1 stays" : `${stays.length} stay`}` : ""}`;
  const how = moves.length > 0 ? " They move live, one after the other." : "";
  return (
    <>
      <div className="head">
        <div>
          <h1>Drain {host.name}?</h1>
          <p>
            {title}.{how} No new VM and no replica comes to {host.name} until it is back in service.
          </p>
        </div>
        <div className="acts">
          <Link className="btn" to={hostPath(host.name)}>
            Not now
          </Link>
          <ActionButton action={action} target={host} kind="main" />
        </div>
      </div>
      {stays.length > 0 && (
        <section>
          <h2>What stays</h2>
          <Staying plan={plan} />
        </section>
      )}
      <section>
        <h2>While it is off</h2>
        <Shortage plan={plan} />
      </section>
      {moves.length > 0 && (
        <section>
          <h2>What moves</h2>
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
        <h2>The same on the command line</h2>
        <Command line={quoted(["poolctl", ...action.command(host)])} />
      </section>
    </>
  );
}

function Staying({ plan }: { plan: DrainPlan }) {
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

function Shortage({ plan }: { plan: DrainPlan }) {
  const { volumesShort, volumesUnavailable } = plan;
  if (volumesShort === 0 && volumesUnavailable.length === 0)
    return <p>All volumes keep all of their replicas.</p>;
  return (
    <>
      {volumesUnavailable.length > 0 && (
        <p className="bad">
          <Glyph tone="bad" /> Nobody can use {list(volumesUnavailable)}: the only complete copy is here.
        </p>
      )}
      {volumesShort > 0 && (
        <p>
          {count(volumesShort, "volume")} {volumesShort === 1 ? "has" : "have"} a replica less than wanted.
          They catch up when the host is back.
        </p>
      )}
    </>
  );
}

interface Item {
  name: string;
  memory: number;
  /** Where the row stands in the list: what moves comes first. */
  stage: "moves" | "waits" | "stays" | "moved";
  migration: Migration | undefined;
  why: string;
}

function During({ host, plan, vms }: { host: Host; plan: DrainPlan; vms: readonly Vm[] }) {
  const migrations = useLive(pool => pool.migrations);
  const task = useLive(pool =>
    pool.tasks.find(each => each.kind === "host.drain" && each.objects.includes(`host ${host.name}`)),
  );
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
      stage: "moved",
      migration,
      why: "",
    }));
  const order = ["moves", "stays", "waits", "moved"];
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
              ? `${host.name} runs no VM`
              : isOver
                ? `${count(vms.length, "VM")} ${vms.length === 1 ? "stays" : "stay"} on ${host.name}`
                : `${host.name} is being emptied`}
          </h1>
          <p role="status">
            {isOffForMaintenance(host)
              ? "It is off for maintenance."
              : isEmpty
                ? "You can switch it off now."
                : `${count(vms.length, "VM")} left, ${bytes(now)} of memory.`}
          </p>
        </div>
        <div className="acts">
          <ActionButton action={host.duty === "cordoned" ? uncordon : restore} target={host} />
          <Link className="btn" to={hostPath(host.name)}>
            Open {host.name}
          </Link>
        </div>
      </div>
      {task?.obstacle && (
        <p role="status">
          Waits: <Text>{task.obstacle}</Text>
        </p>
      )}
      {task?.state === "failed" && (
        <div className="fault">
          <Text>{task.error}</Text>
        </div>
      )}
      <section aria-label="Memory of VMs that are left">
        <Bar permille={most.current > 0 ? (1000 * now) / most.current : 0} moves label="Left" />
      </section>
      {isEmpty && (
        <section>
          <h2>While it is off</h2>
          <Shortage plan={plan} />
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
    stage: isMoving ? "moves" : stays ? "stays" : "waits",
    migration,
    why: stays ? `${stays.reason} ${stays.remedy}` : migration?.waitsFor || "its turn comes",
  };
}

function Row({ item }: { item: Item }) {
  const { stage, migration } = item;
  const permille = migration && stage === "moves" ? copiedPermille(migration) : 0;
  return (
    <>
      <div className="row">
        <span>
          <State
            tone={stage === "moves" ? "move" : stage === "stays" ? "warn" : stage === "moved" ? "ok" : "off"}
          >
            {stage}
          </State>{" "}
          <Link to={migration ? `/migrations/${migration.id}` : vmPath(item.name)}>
            <Text>{item.name}</Text>
          </Link>{" "}
          <span className="soft">
            <Text>{migration?.target && stage !== "stays" ? `to ${migration.target}` : item.why}</Text>
          </span>
        </span>
        <span className="soft">
          {stage === "moved"
            ? `downtime ${duration(migration?.record?.blackoutMs ?? 0)}`
            : stage === "moves"
              ? `${Math.floor(permille / 10)} %`
              : bytes(item.memory)}
        </span>
      </div>
      {stage === "moves" && <Bar permille={permille} moves />}
    </>
  );
}
