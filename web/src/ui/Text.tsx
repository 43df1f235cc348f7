import { plain } from "./plain.ts";

/** More than any message of the pool has, so that no advice is cut off. */
const LENGTH_MAX = 4000;

/** A name or message that came from somebody: isolated, so that letters from right to left disturb nothing around it. */
export function Text({ children }: { children: string }) {
  return <bdi>{plain(children, LENGTH_MAX)}</bdi>;
}
