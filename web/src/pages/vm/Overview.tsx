import { lazy, Suspense, useEffect } from "react";
import { Link } from "react-router";
import { machineOf } from "../../actions/vm/pc.ts";
import { client } from "../../api/client.ts";
import { EventService, type VmGuest, type VmSeed, VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { activityPath, addressOf, hostPath, reasonsOf, volumePath, volumeTone } from "../../display.ts";
import { useLive, useMetrics } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { exactBytes, moment, percent, rate } from "../../ui/format.ts";
import { Glyph, State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { Events } from "../parts/Events.tsx";
import { Facts } from "../parts/Facts.tsx";
import { History } from "../parts/History.tsx";
import { AddDisk } from "./AddDisk.tsx";
import { GuestLogin } from "./GuestLogin.tsx";
import { Pending } from "./Pending.tsx";
import { WarmImport } from "./WarmImport.tsx";

const Container = lazy(() => import("../container/Container.tsx"));

const ASK_MS = 10_000;

export function Overview({ vm }: { vm: Vm }) {
  const volumeCount = useLive(
    pool => pool.volumes.filter(each => each.attachedTo === `vm ${vm.name}`).length,
  );
  const about = [vm.id, vm.state, vm.host, vm.epoch];
  const shown = useQuery(
    signal => client(VmService).show({ ref: vm.name }, { signal }),
    [...about, vm.pending, volumeCount, vm.undoUntilMs],
  );
  const { again } = shown;
  const container = shown.value?.spec?.container;
  const isWaiting = vm.state === "running" && shown.value?.guest?.agent !== "connected";
  useEffect(() => {
    if (!isWaiting) return;
    // Poll, because no event announces that the guest agent has connected.
    const timer = setInterval(() => !document.hidden && again(), ASK_MS);
    return () => clearInterval(timer);
  }, [isWaiting, again]);
  const explained = useQuery(signal => client(VmService).explain({ ref: vm.name }, { signal }), about);
  const object = `vm ${vm.name}`;
  const newest = useLive(pool => pool.events.find(event => event.object === object)?.revision);
  const events = useQuery(
    signal => client(EventService).list({ object, limit: 12 }, { signal }),
    [object, newest],
  );
  return (
    <>
      <Login vm={vm} user={shown.value?.spec?.seed?.user ?? ""} seed={shown.value?.spec?.seed} />
      <Pending vm={vm} />
      <Suspense>{container && <Container vm={vm} spec={container} />}</Suspense>
      {vm.warmImport ? (
        <WarmImport vm={vm} from={vm.warmImport} />
      ) : (
        <History object={object} memoryBytes={Number(vm.memoryBytes)} />
      )}
      <div className="two">
        <div>
          <section>
            <h2>Disks</h2>
            <Disks vm={vm} wanted={shown.value?.spec?.disks ?? []} />
            {shown.value && <AddDisk vm={shown.value} />}
          </section>
          <section>
            <h2>NICs</h2>
            <Nics vm={vm} />
          </section>
          <section>
            <h2>{vm.host ? "Placement" : "Why the VM is not running"}</h2>
            <ul className="list">
              {explained.value?.reasons.map(reason => (
                <li key={reason}>
                  <Text>{reason}</Text>
                </li>
              ))}
              {explained.value?.hosts.map(host => (
                <li key={host.host} className="row">
                  <span style={{ flex: "none" }}>
                    <Glyph tone={host.fits || host.host === vm.host ? "ok" : "off"} />{" "}
                    <Link to={hostPath(host.host)}>{host.host}</Link>
                  </span>
                  <span className="soft">
                    <Text>{reasonsOf(host) || (host.fits ? "Fits" : "Does not fit")}</Text>
                  </span>
                </li>
              ))}
            </ul>
          </section>
        </div>
        <div>
          <section>
            <h2>Summary</h2>
            <Summary vm={vm} />
          </section>
          {shown.value?.guest && (
            <section>
              <h2>Guest</h2>
              <Guest guest={shown.value.guest} />
              {shown.value.guest.agent === "connected" && container?.image?.kind !== "application" && (
                <div className="acts" style={{ marginTop: 12 }}>
                  <GuestLogin vm={vm} user={shown.value.spec?.seed?.user ?? ""} />
                </div>
              )}
            </section>
          )}
          <section>
            <div className="row">
              <h2>Recent events</h2>
              <Link to={activityPath(object)}>View all events</Link>
            </div>
            <Events events={events.value?.events} fault={events.fault} about={object} />
          </section>
        </div>
      </div>
    </>
  );
}

const AGENTS: Record<string, string> = {
  silent: "not responding",
  absent: "not installed: install qemu-guest-agent in the guest",
};

/** Shows the data that the guest agent reports, which is untrusted. */
function Guest({ guest }: { guest: VmGuest }) {
  const { agent, agentVersion, system, hostName } = guest;
  const answers = agentVersion ? `connected, version ${agentVersion}` : "connected";
  return (
    <Facts
      facts={[
        ["Operating system", system && <Text>{system}</Text>],
        ["Hostname", hostName && <Text>{hostName}</Text>],
        ["Agent", <Text key="agent">{AGENTS[agent] ?? answers}</Text>],
      ]}
    />
  );
}

/** Shows the SSH command as soon as the VM has an address. */
function Login({ vm, user, seed }: { vm: Vm; user: string; seed: VmSeed | undefined }) {
  const address = addressOf(vm);
  if (vm.state !== "running" && vm.state !== "migrating") return null;
  if (!address) {
    if (vm.nics.length === 0) return null;
    return <p className="strip n">The VM has no IP address yet. The Console tab shows its boot output.</p>;
  }
  // Without a seed, or with custom user data, the guest's logins are unknown.
  if (!seed || (seed.sshKeys.length === 0 && (seed.userDataBytes > 0n || vm.container))) return null;
  if (seed.sshKeys.length === 0)
    return (
      <p className="soft" style={{ marginBottom: 24 }}>
        The VM was created without an SSH key. If it has a password, log in on the Console tab. If it has a
        guest agent, use “Set guest credentials” below.
      </p>
    );
  return (
    <section>
      <h2>Log in</h2>
      <Command line={`ssh ${user ? `${user}@` : ""}${address}`} />
    </section>
  );
}

function Summary({ vm }: { vm: Vm }) {
  const figures = useMetrics(vm.id);
  return (
    <Facts
      facts={[
        ["Host", vm.host && <Link to={hostPath(vm.host)}>{vm.host}</Link>],
        ["Machine", vm.pc && <Text key="machine">{machineOf(vm.pc)}</Text>],
        ["vCPUs", `${vm.vcpus}${figures ? `, ${percent(figures.cpuPermille)} busy` : ""}`],
        ["Memory", exactBytes(vm.memoryBytes)],
        [
          "Disks",
          figures && `reads ${rate(figures.diskReadBytesPerS)}, writes ${rate(figures.diskWrittenBytesPerS)}`,
        ],
        [
          "Network",
          figures && `receives ${rate(figures.receivedBytesPerS)}, sends ${rate(figures.sentBytesPerS)}`,
        ],
        [
          "On host failure",
          vm.ha === "none" ? "do not restart" : `restart on another host, priority ${vm.haPriority}`,
        ],
        ["Since", vm.sinceMs > 0n && moment(vm.sinceMs)],
        ["Created", vm.createdMs > 0n && moment(vm.createdMs)],
        ["ID", `vm-${vm.id}`],
      ]}
    />
  );
}

function Disks({ vm, wanted }: { vm: Vm; wanted: readonly string[] }) {
  const disks = [...new Set([...vm.disks, ...wanted])];
  const volumes = useLive(pool => pool.volumeByName);
  if (disks.length === 0) return <p className="soft">No disks.</p>;
  return (
    <ul className="list">
      {disks.map(name => {
        const volume = volumes.get(name);
        return (
          <li key={name} className="row">
            <Link to={volumePath(name)}>
              <Text>{name}</Text>
            </Link>
            {volume && (
              <span>
                {!vm.disks.includes(name) && <span className="soft">not attached yet </span>}
                <State tone={volumeTone(volume)}>{volume.health}</State>{" "}
                <span className="soft">{exactBytes(volume.sizeBytes)}</span>
              </span>
            )}
          </li>
        );
      })}
    </ul>
  );
}

function Nics({ vm }: { vm: Vm }) {
  if (vm.nics.length === 0) return <p className="soft">No NICs.</p>;
  return (
    <ul className="list">
      {vm.nics.map(nic => (
        <li key={nic.mac} className="row">
          <span>
            <Text>{nic.network}</Text> <span className="soft">{nic.mac}</span>
          </span>
          <Text>{[nic.ip, ...nic.guestAddresses].filter(Boolean).join(", ") || "no address yet"}</Text>
        </li>
      ))}
    </ul>
  );
}
