import { client } from "../api/client.ts";
import type { Event } from "../api/gen/pool/v1/common_pb.ts";
import { EventService } from "../api/gen/pool/v1/pool_pb.ts";
import { sentenceOf } from "./sentences.ts";

/** The filter of the Activity page. */
export interface Filter {
  /** Object type, such as `vm`; empty for all types. */
  kind: string;
  /** Object name as in events, such as `vm web`; empty for all objects. */
  object: string;
  /** Words that the entry's text must contain. */
  find: string;
}

/** Labels of the object types that can be selected. */
export const KINDS: Readonly<Record<string, string>> = {
  vm: "VMs",
  migration: "Migrations",
  volume: "Volumes",
  snapshot: "Snapshots",
  backup: "Backups",
  host: "Hosts",
  disk: "Disks",
  network: "Networks",
  firewall: "Firewall",
  template: "Templates",
  group: "Groups",
  cluster: "Clusters",
  user: "Users",
  token: "Tokens",
  pool: "Pool",
  alert: "Alerts",
  task: "Tasks",
};

/** An event or an audit record. */
interface Entry {
  /** Event kind or audit action, such as `vm.started`. */
  kind: string;
  object: string;
  message: string;
  user?: string;
  changes?: readonly string[];
}

export function fits({ kind, object, message, user = "", changes = [] }: Entry, filter: Filter): boolean {
  const { name, rest } = sentenceOf({ object, message });
  const text = `${object} ${message} ${name}${rest} ${user} ${changes.join(" ")}`.toLowerCase();
  const words = filter.find.toLowerCase().split(/\s+/);
  return (
    (!filter.kind || kind.startsWith(`${filter.kind}.`)) &&
    (!filter.object || object === filter.object) &&
    words.every(word => text.includes(word))
  );
}

/** Events per request when the client filters. The server can filter only by object. */
const BATCH = 500;

export interface Found {
  /** Newest first. */
  events: Event[];
  /** Pool revision at the time of the response. Later events are not included. */
  revision: bigint;
  /** True if the pool has no older events. */
  isAll: boolean;
}

/** Reads the newest matching events until `wanted` are found or the log ends. */
export async function read(filter: Filter, wanted: number, signal: AbortSignal): Promise<Found> {
  const { object } = filter;
  const limit = filter.kind || filter.find ? BATCH : wanted;
  const events: Event[] = [];
  let revision = 0n;
  let beforeRevision = 0n;
  while (true) {
    const answer = await client(EventService).list({ object, beforeRevision, limit }, { signal });
    revision ||= answer.revision;
    events.push(...answer.events.filter(event => fits(event, filter)));
    const isAll = answer.events.length < limit;
    if (isAll || events.length >= wanted) return { events, revision, isAll };
    beforeRevision = answer.events.at(-1)?.revision ?? 0n;
  }
}

/** The equivalent command, without the text search, which `poolctl` does not have. */
export const commandOf = ({ kind, object }: Filter): string[] => [
  ...["event", "list"],
  ...(kind ? ["--event", kind] : []),
  ...(object ? ["--object", object] : []),
];
