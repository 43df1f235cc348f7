import { useState } from "react";
import type { Host, Vm } from "../api/model.ts";
import { acceptsVms, hostState, hostTone, isUp } from "../display.ts";
import { useHosts, useLive, useTitle } from "../live/index.ts";
import { useMay } from "../live/session.ts";
import { bytes, count, percent } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import type { Field } from "../ui/Records.tsx";
import { Note, Records } from "../ui/Records.tsx";
import { Bar, CpuLoad, State } from "../ui/State.tsx";
import { FailurePlan } from "./host/FailurePlan.tsx";
import { JoinTokens } from "./host/JoinTokens.tsx";
import { Links } from "./host/Links.tsx";
import { AddHost } from "./parts/AddHost.tsx";
import { ObjectLink } from "./parts/Link.tsx";
import { sumOf, Totals, Usage } from "./parts/Totals.tsx";

const isWorker = (host: Host): boolean => isUp(host) && !host.witness;

const fieldsOf = (vms: readonly Vm[], leader: string | undefined): Field<Host>[] => [
  {
    head: "Name",
    cell: host => (
      <>
        <b>
          <ObjectLink object={`host ${host.name}`} />
        </b>
        <Note
          text={Object.entries(host.labels)
            .map(pair => pair.join("="))
            .sort()
            .join(", ")}
        />
      </>
    ),
  },
  {
    head: "State",
    cell: host => (
      <>
        <State tone={hostTone(host)}>{hostState(host)}</State>
        <Note text={host.problem} />
      </>
    ),
  },
  {
    head: "Role",
    cell: host => (host.name === leader ? "leader" : host.witness ? "witness" : host.role),
    isShort: true,
  },
  { head: "VMs", cell: host => vms.filter(vm => vm.host === host.name).length, isShort: true },
  {
    head: "CPU",
    cell: host =>
      isWorker(host) &&
      host.cpuPermille !== undefined && (
        <CpuLoad permille={host.cpuPermille}>
          {percent(host.cpuPermille)} of {count(host.cpus, "CPU")}
          <Bar permille={host.cpuPermille} />
        </CpuLoad>
      ),
  },
  {
    head: "Memory",
    cell: host =>
      isWorker(host) && (
        <>
          {bytes(host.vmMemoryReservedBytes)} of {bytes(host.vmMemoryBytes)}
          <Bar
            permille={(1000 * Number(host.vmMemoryReservedBytes)) / Math.max(1, Number(host.vmMemoryBytes))}
          />
        </>
      ),
  },
  {
    head: "Storage",
    cell: host => isWorker(host) && <Usage used={host.storeUsedBytes} total={host.storeCapacityBytes} />,
  },
  { head: "Address", cell: host => host.address },
  { head: "Version", cell: host => host.version },
];

export default function Hosts() {
  useTitle("Hosts");
  const hosts = useHosts();
  const vms = useLive(pool => pool.vms);
  const leader = useLive(pool => pool.pool?.leader);
  const may = useMay();
  const [newToken, setNewToken] = useState<bigint>();
  if (!hosts) return <Loading />;
  const workers = hosts.filter(isWorker);
  const memory = sumOf(workers, host => host.vmMemoryBytes);
  const reserved = sumOf(workers, host => host.vmMemoryReservedBytes);
  return (
    <>
      <div className="head">
        <h1>Hosts</h1>
        <div className="acts">
          <AddHost onCreated={setNewToken} />
        </div>
      </div>
      <Totals
        totals={[
          [
            "Hosts up",
            `${hosts.filter(isUp).length} of ${hosts.length}`,
            `${hosts.filter(acceptsVms).length} accepting VMs`,
          ],
          [
            "CPUs",
            String(sumOf(workers, host => host.cpus)),
            `${count(
              sumOf(workers, host => host.vcpusReserved),
              "vCPU",
            )} reserved`,
          ],
          [
            "Memory for VMs",
            bytes(memory),
            `${bytes(reserved)} reserved, ${bytes(Math.max(0, memory - reserved))} free`,
          ],
        ]}
      />
      <section>
        <Records
          label="Hosts"
          rows={hosts}
          id={host => host.id}
          fields={fieldsOf(vms, leader)}
          empty="No hosts."
        />
      </section>
      <Links hosts={hosts} />
      <div className="two">
        {may("PoolService/HaPlan") && hosts.filter(isUp).length > 1 && (
          <section>
            <h2>Failure tolerance</h2>
            <FailurePlan />
          </section>
        )}
        {may("HostService/ListJoinTokens") && (
          <section>
            <h2>Join tokens</h2>
            <JoinTokens key={`${newToken} ${hosts.length}`} />
          </section>
        )}
      </div>
    </>
  );
}
