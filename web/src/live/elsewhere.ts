import type { Host } from "../api/gen/pool/v1/pool_pb.ts";
import { isUp } from "../words.ts";

/** A host that lives answers this in some ms; one that is gone would take many seconds to fail. */
const ANSWER_MS = 3000;

export interface Place {
  host: string;
  url: string;
}

/** Where the console goes on if its host is gone: all other hosts that have one. */
export function placesOf(hosts: readonly Host[], here: string): Place[] {
  return hosts.flatMap(host =>
    host.webUrl && host.name !== here && isUp(host) && originOf(host.webUrl) !== location.origin
      ? [{ host: host.name, url: host.webUrl }]
      : [],
  );
}

/** The first one that answers. A browser that does not trust its certificate yet counts as no answer. */
export async function firstAlive(places: readonly Place[]): Promise<Place | undefined> {
  const ask = async (place: Place) => {
    const answer = await fetch(new URL("/alive", place.url), {
      credentials: "omit",
      cache: "no-store",
      signal: AbortSignal.timeout(ANSWER_MS),
    });
    // One that reaches no majority answers too, and helps nobody.
    if (!answer.ok) throw new Error(answer.statusText);
    return place;
  };
  return Promise.any(places.map(ask)).catch(() => undefined);
}

/** The same page there. The pass stands behind `#`, which no server and no log sees. */
export function sameRoute(place: Place, pass: string): string {
  const url = new URL(location.pathname + location.search, place.url);
  if (pass) url.hash = new URLSearchParams({ pass }).toString();
  return url.href;
}

/** Takes the pass out of the address, so that it is in no history. */
export function takePass(): string {
  const pass = new URLSearchParams(location.hash.slice(1)).get("pass") ?? "";
  if (pass) history.replaceState(history.state, "", location.pathname + location.search);
  return pass;
}

function originOf(url: string): string {
  return URL.canParse(url) ? new URL(url).origin : "";
}
