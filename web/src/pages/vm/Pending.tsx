import type { Nic } from "../../api/gen/pool/v1/network_pb.ts";
import type { Vm } from "../../api/model.ts";
import { settingLabel } from "../../display.ts";

/** A NIC that moves to another network keeps its MAC address, but is another device. */
export const isSameNic = (one: Nic, other: Nic): boolean =>
  one.mac === other.mac && one.network === other.network;

/** Says what a setting's change waits for, or returns "" if the setting is in effect. */
export function pendingNote(vm: Vm, setting: string): string {
  if (!vm.pending.includes(setting)) return "";
  return vm.pendingOnGuest.includes(setting)
    ? "Pending until the guest accepts the change or reboots"
    : "Pending until the next boot";
}

/** Lists the settings whose changes are not in effect yet. */
export function Pending({ vm }: { vm: Vm }) {
  return [...Map.groupBy(vm.pending, setting => pendingNote(vm, setting))].map(([note, settings]) => (
    <p key={note} className="strip n">
      {note}: {settings.map(settingLabel).join(", ")}.
    </p>
  ));
}
