import { type DragEvent, useEffect, useMemo, useRef, useState } from "react";
import { Link } from "react-router";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { MigrateDialog } from "../../actions/migration/MigrateDialog.tsx";
import { start } from "../../actions/vm/vm.ts";
import { client } from "../../api/client.ts";
import { type HostVerdict, VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Host, Migration, Vm } from "../../api/model.ts";
import { canMigrate, hostPath, hostState, hostTone, isOffForMaintenance, vmPath } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { copiedPermille } from "../../migration/progress.ts";
import { bytes, moment, percent } from "../../ui/format.ts";
import { CpuLoad } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import type { Segment } from "./MemoryBar.tsx";
import { MemoryBar, SmallVms } from "./MemoryBar.tsx";

interface Dragged {
  vm: Vm;
  verdicts?: readonly HostVerdict[];
}

/** Draws hosts as memory bars with their VMs. Dragging a VM to another host opens the migration dialog. */
export function Hosts({ hosts }: { hosts: readonly Host[] }) {
  const vms = useLive(pool => pool.vms);
  const figures = useLive(pool => pool.figures);
  const migrations = useLive(pool => pool.migrations);
  const leader = useLive(pool => pool.pool?.leader);
  const [chosen, setChosen] = useState("");
  const [held, setHeld] = useState<Dragged>();
  const [move, setMove] = useState<{ vm: string; target: string }>();
  const width = useBarWidth();

  const segments = useMemo(() => {
    const byHost = new Map<string, Segment[]>(hosts.map(host => [host.name, []]));
    const moving = new Map<string, Migration>();
    for (const each of migrations) if (each.outcome === "running" && each.target) moving.set(each.vm, each);
    for (const vm of vms) {
      const load = Math.round((figures.get(vm.id)?.cpuPermille ?? 0) / 100) * 10;
      const migration = moving.get(vm.name);
      const segment: Segment = { vm, load, permille: migration ? copiedPermille(migration) : 0 };
      byHost.get(vm.host)?.push(migration ? { ...segment, move: "go" } : segment);
      if (migration) byHost.get(migration.target)?.push({ ...segment, move: "come" });
    }
    return byHost;
  }, [hosts, vms, figures, migrations]);

  const hold = (vm: Vm | undefined) => {
    setHeld(vm && { vm });
    if (!vm) return;
    client(VmService)
      .explain({ ref: vm.name })
      .then(
        answer => setHeld(now => (now?.vm === vm ? { vm, verdicts: answer.hosts } : now)),
        // Ignore errors: the migration dialog reports them.
        () => undefined,
      );
  };
  const picked = vms.find(vm => vm.name === chosen);

  return (
    <>
      <div className="hosts" ref={width.ref}>
        <div className="host hd" aria-hidden="true">
          <span />
          <span>CPU</span>
          <span>
            Memory by VM, idle
            <span className="key">
              <i style={{ "--load": 0 }} />
              <i style={{ "--load": 50 }} />
              <i style={{ "--load": 100 }} />
            </span>
            busy. Drag a VM to another host to migrate it.
          </span>
          <span className="num">Free</span>
          <span className="num disk">Disk</span>
        </div>
        {hosts.map(host => (
          <Row
            key={String(host.id)}
            host={host}
            isLeader={host.name === leader}
            segments={segments.get(host.name) ?? []}
            widthPx={width.px}
            chosen={segments.get(host.name)?.some(segment => segment.vm.name === chosen) ? chosen : ""}
            held={held}
            onChoose={setChosen}
            onHold={hold}
            onDrop={() => held && setMove({ vm: held.vm.name, target: host.name })}
          />
        ))}
      </div>
      <div className="pick">
        {picked ? <SelectedVm vm={picked} onMove={() => setMove({ vm: picked.name, target: "" })} /> : null}
      </div>
      {move && <MigrateDialog vm={move.vm} target={move.target} onClose={() => setMove(undefined)} />}
    </>
  );
}

function SelectedVm({ vm, onMove }: { vm: Vm; onMove: () => void }) {
  const load = useLive(pool => pool.figures.get(vm.id)?.cpuPermille);
  return (
    <>
      <span>
        <b>
          <Text>{vm.name}</Text>
        </b>{" "}
        <span className="soft">
          {bytes(vm.memoryBytes)} on {vm.host}
          {load !== undefined && `, CPU ${percent(load)}`}
        </span>
      </span>
      <span className="acts">
        <Link className="btn" to={vmPath(vm.name)}>
          Open
        </Link>
        <Link className="btn" to={`/vms/${encodeURIComponent(vm.name)}/console`}>
          Console
        </Link>
        {canMigrate(vm) ? (
          <Button name="Migrate" call="MigrationService/Start" needs="operator" onClick={onMove} />
        ) : (
          !start.disabledReason(vm) && <ActionButton action={start} target={vm} />
        )}
      </span>
    </>
  );
}

interface RowProperties {
  host: Host;
  isLeader: boolean;
  segments: readonly Segment[];
  widthPx: number;
  chosen: string;
  held: Dragged | undefined;
  onChoose: (vm: string) => void;
  onHold: (vm: Vm | undefined) => void;
  onDrop: () => void;
}

function Row({ host, isLeader, segments, widthPx, chosen, held, onChoose, onHold, onDrop }: RowProperties) {
  const memory = Number(host.vmMemoryBytes);
  const free = Math.max(0, memory - Number(host.vmMemoryReservedBytes));
  const verdict = held?.verdicts?.find(each => each.host === host.name);
  const isLost = host.state === "lost";
  const say =
    held &&
    (held.vm.host === host.name ? "Current host" : verdict && (verdict.fits ? "Fits" : verdict.reasons[0]));
  const fits = held !== undefined && held.vm.host !== host.name && verdict?.fits === true;
  const tag = host.state !== "up" ? hostState(host) : isLeader ? "leader" : "";
  const silence = isOffForMaintenance(host) ? "Off for maintenance" : "Down";
  const bar = {
    onDragOver: (event: DragEvent) => fits && event.preventDefault(),
    onDrop: (event: DragEvent) => {
      event.preventDefault();
      if (fits) onDrop();
    },
  };
  return (
    <div className={`host${hostTone(host) === "bad" ? " lost" : ""}${fits ? " fits" : ""}`} {...bar}>
      <span>
        <b>
          <Link to={hostPath(host.name)}>
            <Text>{host.name}</Text>
          </Link>
        </b>
        {tag && <span className="note">{tag}</span>}
      </span>
      <span>
        {host.cpuPermille !== undefined && !isLost && (
          <CpuLoad permille={host.cpuPermille}>
            {percent(host.cpuPermille)}
            <div className="bar">
              <i style={{ width: `${host.cpuPermille / 10}%` }} />
            </div>
          </CpuLoad>
        )}
      </span>
      {isLost || host.witness ? (
        <div className="mem none">
          <span>
            {isLost ? `${silence}${host.sinceMs > 0n ? ` since ${moment(host.sinceMs)}` : ""}` : "Witness"}
          </span>
        </div>
      ) : (
        <MemoryBar {...{ host, segments, widthPx, chosen, onChoose, onHold, memory, say }} />
      )}
      <span className="num free">{!isLost && !host.witness && bytes(free)}</span>
      <span className="num disk">
        {host.storeCapacityBytes > 0n && !isLost
          ? `${Math.round((100 * Number(host.storeUsedBytes)) / Number(host.storeCapacityBytes))} %`
          : ""}
      </span>
      {!isLost && <SmallVms {...{ host, segments, widthPx, chosen, onChoose, onHold, memory }} />}
    </div>
  );
}

/** Measures the width of the memory bars, which decides which VM names are shown. */
function useBarWidth() {
  const ref = useRef<HTMLDivElement>(null);
  const [px, setPx] = useState(700);
  useEffect(() => {
    const element = ref.current;
    if (!element) return;
    const measure = new ResizeObserver(() => {
      const bar = element.querySelector(".mem");
      if (bar) setPx(bar.clientWidth);
    });
    measure.observe(element);
    return () => measure.disconnect();
  }, []);
  return { ref, px };
}
