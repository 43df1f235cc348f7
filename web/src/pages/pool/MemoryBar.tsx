import type { DragEvent, KeyboardEvent } from "react";
import { memo, useState } from "react";
import { Link } from "react-router";
import type { Host, Vm } from "../../api/model.ts";
import { canMigrate } from "../../display.ts";
import { bytes } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";

/** A VM in its host's memory bar. */
export interface Segment {
  vm: Vm;
  load: number;
  /** Set if the VM is migrating from (`go`) or to (`come`) this host. */
  move?: "go" | "come";
  permille: number;
}

interface MemoryProperties {
  host: Host;
  segments: readonly Segment[];
  widthPx: number;
  chosen: string;
  onChoose: (vm: string) => void;
  onHold: (vm: Vm | undefined) => void;
  memory: number;
  say?: string | undefined;
}

/** A host's memory bar. It is one tab stop, and the arrow keys select a VM. */
export function MemoryBar({
  host,
  segments,
  widthPx,
  chosen,
  onChoose,
  onHold,
  memory,
  say,
}: MemoryProperties) {
  const [at, setAt] = useState(0);
  const blocks = (bar: HTMLElement) => [...bar.querySelectorAll<HTMLElement>("[role=button]")];
  const press = (event: KeyboardEvent<HTMLDivElement>) => {
    const step = { ArrowRight: 1, ArrowLeft: -1, Home: -segments.length, End: segments.length }[event.key];
    if (!step) return;
    event.preventDefault();
    const all = blocks(event.currentTarget);
    const next = all.indexOf(event.target as HTMLElement) + step;
    all[Math.min(all.length - 1, Math.max(0, next))]?.focus();
  };
  return (
    <div
      className="mem"
      role="toolbar"
      aria-label={`VMs on ${host.name}`}
      onKeyDown={press}
      // Remember the focused VM, so that Tab returns to it.
      onFocus={event => setAt(Math.max(0, blocks(event.currentTarget).indexOf(event.target)))}
    >
      {segments.map((segment, index) => (
        <Block
          key={`${segment.vm.id}${segment.move ?? ""}`}
          vm={segment.vm}
          load={segment.load}
          move={segment.move ?? ""}
          got={Math.round(segment.permille / 10)}
          share={memory > 0 ? Number(segment.vm.memoryBytes) / memory : 0}
          widthPx={widthPx}
          isChosen={segment.vm.name === chosen}
          isStop={index === Math.min(at, segments.length - 1)}
          onChoose={onChoose}
          onHold={onHold}
        />
      ))}
      {say && (
        <span className="say">
          <Text>{say}</Text>
        </span>
      )}
    </div>
  );
}

/** Maximum number of names below a bar. */
const NAMES_MAX = 20;

/** Names the VMs whose blocks are too narrow for a name. They can be selected and dragged like the blocks. */
export function SmallVms({ host, segments, widthPx, chosen, onChoose, onHold, memory }: MemoryProperties) {
  const small = segments.filter(({ vm }) => !fitsName(vm, (widthPx * Number(vm.memoryBytes)) / memory));
  if (small.length === 0) return null;
  return (
    <div className="names">
      {small.slice(0, NAMES_MAX).map(({ vm, load, move = "" }) => (
        // biome-ignore lint/a11y: the keyboard and screen readers reach the same VM in the bar
        <span
          key={`${vm.id}${move}`}
          aria-hidden="true"
          className={`vm ${move}${vm.name === chosen ? " chosen" : ""}`}
          style={{ "--load": load }}
          onClick={() => onChoose(vm.name === chosen ? "" : vm.name)}
          {...dragging(vm, move, onHold)}
        >
          <Text>{vm.name}</Text>
        </span>
      ))}
      {small.length > NAMES_MAX && (
        <Link className="small" to={`/vms?host=${encodeURIComponent(host.name)}`}>
          and {small.length - NAMES_MAX} more
        </Link>
      )}
    </div>
  );
}

interface BlockProperties {
  vm: Vm;
  load: number;
  move: "" | "go" | "come";
  got: number;
  share: number;
  widthPx: number;
  isChosen: boolean;
  isStop: boolean;
  onChoose: (vm: string) => void;
  onHold: (vm: Vm | undefined) => void;
}

/** Character width and padding, used to decide whether a VM's name fits. */
const LETTER_PX = 6.7;
const EDGES_PX = 9;

const fitsName = (vm: Vm, px: number): boolean => vm.name.length * LETTER_PX + EDGES_PX <= px;

const dragging = (vm: Vm, move: string, onHold: (vm: Vm | undefined) => void) => ({
  draggable: canMigrate(vm) && !move,
  onDragStart: (event: DragEvent) => {
    event.dataTransfer.setData("text/plain", vm.name);
    event.dataTransfer.effectAllowed = "move";
    onHold(vm);
  },
  onDragEnd: () => onHold(undefined),
});

const Block = memo(function Block(properties: BlockProperties) {
  const { vm, load, move, got, share, widthPx, isChosen, isStop, onChoose, onHold } = properties;
  const hasRoom = fitsName(vm, share * widthPx);
  const choose = () => onChoose(isChosen ? "" : vm.name);
  const state = move === "come" ? `arriving, ${got} %` : move === "go" ? "migrating away" : `CPU ${load} %`;
  return (
    // biome-ignore lint/a11y/useSemanticElements: some browsers cannot drag a button element
    <div
      role="button"
      className={`vm ${move}`}
      tabIndex={isStop ? 0 : -1}
      aria-pressed={isChosen}
      aria-label={`${vm.name}, ${bytes(vm.memoryBytes)}, ${state}`}
      title={`${vm.name}, ${bytes(vm.memoryBytes)}`}
      style={{ width: `${share * 100}%`, "--load": load, "--got": `${got}%` }}
      onClick={choose}
      onKeyDown={event => {
        if (event.key !== "Enter" && event.key !== " ") return;
        event.preventDefault();
        choose();
      }}
      {...dragging(vm, move, onHold)}
    >
      <span>{hasRoom ? vm.name : move ? "→" : ""}</span>
    </div>
  );
});
