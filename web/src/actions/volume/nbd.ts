import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { VolumeService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Volume } from "../../api/model.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { begun, calling } from "../action.ts";
import { inUse } from "./volume.ts";

/** The host and address at which a volume is served over NBD. */
export interface Endpoint {
  host: string;
  /** `unix:PATH` on the host, or `IP:PORT`. */
  listen: string;
}

const UNIX = /^unix:\/.*[^/]$/;
const TCP = /^(\d{1,3}(\.\d{1,3}){3}|\[[\da-f:.]+\]):\d{1,5}$/i;

/** Returns a validation error for the address, or "". */
export const fieldErrorOf = ({ listen }: Endpoint): string =>
  UNIX.test(listen) || TCP.test(listen)
    ? ""
    : "Enter an address, such as unix:/run/data.sock or 192.0.2.1:10809";

/** Returns the reason why the volume cannot be served, or "". */
export const disabledReason = (volume: Volume): string =>
  volume.owner.startsWith("vm ")
    ? inUse(volume, "stop it first")
    : volume.health === "unavailable"
      ? "No replica is reachable"
      : "";

export async function serve(volume: Volume, place: Endpoint, meta: Meta): Promise<ActionResult> {
  return { task: (await client(VolumeService).serveNbd({ ...place, meta, volume: volume.name })).id };
}

export const commandOf = (volume: Volume, { host, listen }: Endpoint): string[] => [
  ...["volume", "nbd", volume.name, "--listen", listen || "ADDRESS"],
  ...(host ? ["--host", host] : []),
];

export const stop: Action<Volume> = {
  name: "Stop NBD server",
  call: "VolumeService/StopNbd",
  role: "operator",
  disabledReason: ({ nbd }) => (nbd && nbd.state !== "stopping" ? "" : "The volume is not served over NBD"),
  confirm: volume => ({
    title: `Stop serving ${volume.name} over NBD?`,
    effects: ["Clients are disconnected immediately. Flush and disconnect them first."],
  }),
  ...calling(volume => callOf(VolumeService.method.stopNbd, { volume: volume.name }), begun),
  command: volume => ["volume", "nbd", volume.name, "--stop"],
};
