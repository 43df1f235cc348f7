import { useEffect, useSyncExternalStore } from "react";
import { client } from "../api/client.ts";
import type { Figures } from "../api/gen/pool/v1/figures_pb.ts";
import { LiveService } from "../api/gen/pool/v1/live_pb.ts";
import type { Host, Vm, Volume } from "../api/model.ts";
import { loadUser } from "./session.ts";
import { type Snapshot, Store } from "./store.ts";
import { type Connection, Stream } from "./stream.ts";

/** One stream and one store for all pages of a tab. */
const store = new Store(draw => requestAnimationFrame(draw));

let connection: Connection = { state: "opening" };
let pass = "";
const listeners = new Set<() => void>();

const stream = new Stream({
  open: signal => client(LiveService).watch({}, { signal }),
  take: update => {
    if (update.pass) pass = update.pass;
    // The host ends the stream when the user's role or selector changes.
    const isReopened = update.reset && store.snapshot().isReady;
    const hasUserEvent = !update.reset && update.events.some(event => event.kind === "user.changed");
    if (isReopened || hasUserEvent) loadUser().catch(() => undefined);
    store.apply(update);
  },
  tell: next => {
    connection = next;
    if (next.state === "out") store.forget();
    for (const listener of listeners) listener();
  },
});

document.addEventListener("visibilitychange", () => stream.seen(!document.hidden));

export const begin = (): void => stream.start();

/** Restarts the stream and clears all state after a login or logout. */
export function restartStream(): void {
  stream.end();
  store.forget();
  pass = "";
  connection = { state: "opening" };
  for (const listener of listeners) listener();
  stream.start();
}

/** The pass for failover to another host; empty if the session is not cookie-based. */
export const currentPass = (): string => pass;

export function useConnection(): Connection {
  return useSyncExternalStore(
    listener => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    () => connection,
  );
}

/** Selects part of the pool state. The component re-renders only when that part changes. */
export function useLive<Part>(part: (pool: Snapshot) => Part): Part {
  return useSyncExternalStore(store.subscribe, () => part(store.snapshot()));
}

/** The current pool state, for use outside rendering. */
export const now = (): Snapshot => store.snapshot();

/** The list hooks return `undefined` until the state has loaded. */
export const useVms = (): readonly Vm[] | undefined => useLive(pool => (pool.isReady ? pool.vms : undefined));
export const useHosts = (): readonly Host[] | undefined =>
  useLive(pool => (pool.isReady ? pool.hosts : undefined));
export const useVolumes = (): readonly Volume[] | undefined =>
  useLive(pool => (pool.isReady ? pool.volumes : undefined));
export const useVm = (name: string): Vm | undefined => useLive(pool => pool.vmByName.get(name));
export const useHost = (name: string): Host | undefined => useLive(pool => pool.hostByName.get(name));
export const useVolume = (name: string): Volume | undefined => useLive(pool => pool.volumeByName.get(name));
export const useMetrics = (vm: bigint | undefined): Figures | undefined =>
  useLive(pool => (vm === undefined ? undefined : pool.figures.get(vm)));
export const useIsReady = (): boolean => useLive(pool => pool.isReady);

/** Sets the browser tab's title. */
export function useTitle(title: string): void {
  const pool = useLive(snapshot => snapshot.pool?.name ?? "");
  useEffect(() => {
    document.title = pool ? `${title} · ${pool}` : title;
  }, [title, pool]);
}
