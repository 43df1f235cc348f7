import { VM_RULES } from "../api/gen/limits.ts";
import { useLive } from "./index.ts";

/** Returns why a feature of this level is not available yet, or "" if it is. */
export function useLevelReason(level: number): string {
  const isBehind = useLive(({ pool }) => pool && pool.featureLevel < level);
  return isBehind ? `Requires feature level ${level}: upgrade all hosts` : "";
}

/** Returns why the pool has no private networks, NIC options or firewall yet, or "" if it has them. */
export const useGuestNetworksReason = (): string => useLevelReason(VM_RULES.firewall.level);
