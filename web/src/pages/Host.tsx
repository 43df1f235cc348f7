import { useState } from "react";
import { Link, useNavigate, useParams } from "react-router";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { actionsFor, drain } from "../actions/host/host.ts";
import { client } from "../api/client.ts";
import { sentence } from "../api/errors.ts";
import type { Event } from "../api/gen/pool/v1/common_pb.ts";
import { EventService } from "../api/gen/pool/v1/pool_pb.ts";
import type { Host as HostRow, Vm, Volume } from "../api/model.ts";
import { useQuery } from "../api/useQuery.ts";
import {
  activityPath,
  hostPath,
  hostSentence,
  hostTone,
  isUp,
  replicaState,
  replicaTone,
  vmPath,
  vmTone,
  volumePath,
} from "../display.ts";
import { useHost, useIsReady, useLive, useTitle } from "../live/index.ts";
import { useMay, useUser } from "../live/session.ts";
import { bytes, count, moment, percent } from "../ui/format.ts";
import { Loading, Strip } from "../ui/Notice.tsx";
import { Glyph, State } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { Disks } from "./host/Disks.tsx";
import { Labels } from "./host/Labels.tsx";
import { LogDialog } from "./host/Log.tsx";
import { Rekey } from "./host/Rekey.tsx";
import { HostSystemFacts } from "./host/System.tsx";
import { useDrainPlan } from "./host/useDrainPlan.ts";
import { Events } from "./parts/Events.tsx";
import { Facts } from "./parts/Facts.tsx";
import { History } from "./parts/History.tsx";
import { NotFound } from "./parts/NotFound.tsx";

const SHOWN_MAX = 12;
const EVENTS_SHOWN = 12;

/** Merges the newest events of several objects. */
async function latestEvents(objects: readonly string[], signal: AbortSignal): Promise<Event[]> {
  const lists = await Promise.all(
    objects.map(object => client(EventService).list({ object, limit: EVENTS_SHOWN }, { signal })),
  );
  return lists
    .flatMap(list => list.events)
    .toSorted((one, other) => Number(other.revision - one.revision) || other.ordinal - one.ordinal)
    .slice(0, EVENTS_SHOWN);
}

export default function Host() {
  const { name = "" } = useParams();
  const host = useHost(name);
  const isReady = useIsReady();
  useTitle(name);
  if (!isReady) return <Loading />;
  if (!host) return <NotFound object={`host ${name}`} noun="host" list="/hosts" />;
  return <HostDetails key={host.name} host={host} />;
}

function HostDetails({ host }: { host: HostRow }) {
  const vms = useLive(pool => pool.vms).filter(vm => vm.host === host.name);
  const volumes = useLive(pool => pool.volumes).filter(volume =>
    volume.replicas.some(each => each.host === host.name),
  );
  const object = `host ${host.name}`;
  const may = useMay();
  // A user who is limited to a selector gets neither the metrics nor the events of hosts.
  const isLimited = Boolean(useUser()?.selector);
  return (
    <>
      <div className="head">
        <div>
          <h1>
            <Text>{host.name}</Text>
          </h1>
          <p role="status">
            <Glyph tone={hostTone(host)} /> <Text>{hostSentence(host)}</Text>
            {host.state === "lost" && host.sinceMs > 0n && ` Last seen: ${moment(host.sinceMs)}.`}
          </p>
        </div>
        <HostActions host={host} />
      </div>
      {isUp(host) && host.duty === "maintenance" && may("HostService/PlanDrain") && (
        <StopObstacles host={host} />
      )}
      {isUp(host) && !host.witness && !isLimited && (
        <History object={object} memoryBytes={Number(host.vmMemoryBytes)} />
      )}
      <div className="two">
        <div>
          {isUp(host) && may("HostSystemService/Show") && (
            <section>
              <h2>System</h2>
              <HostSystemFacts host={host.name} />
            </section>
          )}
          <section>
            <h2>{count(vms.length, "VM")}</h2>
            <VmList vms={vms} />
          </section>
          <section>
            <h2>{count(volumes.length, "replica")}</h2>
            <Replicas host={host.name} volumes={volumes} />
          </section>
        </div>
        <div>
          <section>
            <h2>Summary</h2>
            <Summary host={host} />
            <div className="acts" style={{ marginTop: 12 }}>
              <Rekey host={host.name} />
            </div>
          </section>
          {may("DiskService/List") && (
            <section>
              <h2>Disks</h2>
              <Disks host={host} />
            </section>
          )}
          <section>
            <h2>Labels</h2>
            <Labels host={host} />
          </section>
          {!isLimited && <RecentEvents host={host} />}
        </div>
      </div>
    </>
  );
}

function StopObstacles({ host }: { host: HostRow }) {
  const obstacles = useDrainPlan(host, []).value?.stopObstacles ?? [];
  if (obstacles.length === 0) return null;
  return (
    <Strip kind="w">
      <span>
        <b>Do not power off the host yet.</b> <Text>{obstacles.map(sentence).join(" ")}</Text>
      </span>
    </Strip>
  );
}

function HostActions({ host }: { host: HostRow }) {
  const navigate = useNavigate();
  const may = useMay();
  const [hasLog, setLog] = useState(false);
  return (
    <div className="acts">
      {/* Not a `Button`, because the log can be read without quorum. */}
      {may("HostSystemService/Log") && host.state !== "lost" && (
        <button type="button" className="btn" onClick={() => setLog(true)}>
          View log
        </button>
      )}
      {hasLog && <LogDialog host={host.name} onClose={() => setLog(false)} />}
      {!host.witness && !drain(false).disabledReason(host) && host.duty !== "maintenance" && (
        <Button
          name="Drain"
          call="HostService/Drain"
          needs="operator"
          onClick={() => navigate(`${hostPath(host.name)}/drain`)}
        />
      )}
      {(host.duty === "draining" || (host.duty === "maintenance" && isUp(host))) && (
        <Link className="btn" to={`${hostPath(host.name)}/drain`}>
          {host.duty === "draining" ? "View drain progress" : "View drain result"}
        </Link>
      )}
      {actionsFor(host).map(action => (
        <ActionButton key={action.name} action={action} target={host} />
      ))}
    </div>
  );
}

function RecentEvents({ host }: { host: HostRow }) {
  const object = `host ${host.name}`;
  const objects = [object, ...host.disks.map(disk => `disk ${disk}`)];
  const newest = useLive(pool => pool.events.find(event => objects.includes(event.object))?.revision);
  const events = useQuery(signal => latestEvents(objects, signal), [objects, newest]);
  return (
    <section>
      <div className="row">
        <h2>Recent events</h2>
        <Link to={activityPath(object)}>View all events</Link>
      </div>
      <Events events={events.value} fault={events.fault} about={object} />
    </section>
  );
}

function Summary({ host }: { host: HostRow }) {
  const leader = useLive(pool => pool.pool?.leader);
  return (
    <Facts
      facts={[
        ["Role", host.name === leader ? "leader" : host.role],
        [
          "CPUs",
          `${host.cpus}${host.cpuPermille !== undefined ? `, ${percent(host.cpuPermille)} busy` : ""}`,
        ],
        ["Memory", `${bytes(host.vmMemoryReservedBytes)} of ${bytes(host.vmMemoryBytes)} reserved by VMs`],
        ["Address", host.address],
        ["Cluster", host.cluster !== "default" && <Text>{host.cluster}</Text>],
        ["Version", host.version],
        ["QEMU", host.qemu && <Text>{host.qemu.problem || host.qemu.version}</Text>],
        ["ID", `host-${host.id}`],
      ]}
    />
  );
}

function VmList({ vms }: { vms: readonly Vm[] }) {
  if (vms.length === 0) return <p className="soft">No VMs on this host.</p>;
  return (
    <ul className="list">
      {vms.slice(0, SHOWN_MAX).map(vm => (
        <li key={String(vm.id)} className="row">
          <span>
            <Glyph tone={vmTone(vm)} />{" "}
            <Link to={vmPath(vm.name)}>
              <Text>{vm.name}</Text>
            </Link>
          </span>
          <span className="soft">{bytes(vm.memoryBytes)}</span>
        </li>
      ))}
      {vms.length > SHOWN_MAX && (
        <li>
          <Link to={`/vms?host=${encodeURIComponent(vms[0]?.host ?? "")}`}>View all {vms.length} VMs</Link>
        </li>
      )}
    </ul>
  );
}

function Replicas({ host, volumes }: { host: string; volumes: readonly Volume[] }) {
  if (volumes.length === 0) return <p className="soft">No replicas on this host.</p>;
  const stateOf = (volume: Volume) => volume.replicas.find(each => each.host === host)?.state ?? "gone";
  // The list is truncated, so replicas that are not in sync come first.
  const sorted = volumes.toSorted(
    (one, other) => Number(stateOf(one) === "in-sync") - Number(stateOf(other) === "in-sync"),
  );
  return (
    <ul className="list">
      {sorted.slice(0, SHOWN_MAX).map(volume => {
        const state = stateOf(volume);
        return (
          <li key={String(volume.id)} className="row">
            <Link to={volumePath(volume.name)}>
              <Text>{volume.name}</Text>
            </Link>
            <State tone={replicaTone(state)}>{replicaState(state)}</State>
          </li>
        );
      })}
      {volumes.length > SHOWN_MAX && (
        <li>
          <Link to="/volumes">View all volumes</Link>
        </li>
      )}
    </ul>
  );
}
