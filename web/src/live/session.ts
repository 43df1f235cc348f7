import { useSyncExternalStore } from "react";
import { client } from "../api/client.ts";
import { type User, UserService } from "../api/gen/pool/v1/pool_pb.ts";

export type Role = "viewer" | "operator" | "admin";
/** Roles in ascending order of privilege. */
export const ROLES: readonly string[] = ["viewer", "operator", "admin"];

/** The logged-in user, with the calls that the user may make. */
let user: User | undefined;
const listeners = new Set<() => void>();

function set(next: User | undefined): void {
  user = next;
  for (const listener of listeners) listener();
}

export async function loadUser(): Promise<void> {
  set(await client(UserService).whoAmI({}));
}

export const forgetUser = (): void => set(undefined);

export function useUser(): User | undefined {
  return useSyncExternalStore(
    listener => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    () => user,
  );
}

/** Returns why the user may not make a call such as `VmService/Start`, or "". The server enforces access regardless. */
export function forbidden(call: string, role: Role, who: User | undefined): string {
  if (!who || who.calls.length === 0 || who.calls.includes(`pool.v1.${call}`)) return "";
  if (ROLES.indexOf(who.role) < ROLES.indexOf(role)) return `Requires the ${role} role`;
  return who.selector ? `Your role is limited to ${who.selector}` : "Not allowed with a restricted token";
}

/** Returns a function that tells whether the user may make a call. Pages omit the parts that the user can't read. */
export function useMay(): (call: string) => boolean {
  const who = useUser();
  return call => !forbidden(call, "viewer", who);
}
