import { client } from "../../api/client.ts";
import { HostService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Host } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";

/** Loads a host's drain plan, and again when `vms` or the other hosts and replicas that decide whether it may stop change. */
export function useDrainPlan(host: Host, vms: readonly bigint[]) {
  const health = useLive(pool =>
    [
      ...pool.hosts.map(each => [each.state, each.role, each.problem]),
      pool.volumes.flatMap(each => each.replicas).filter(each => each.state === "in-sync").length,
    ].join(),
  );
  return useQuery(
    signal => client(HostService).planDrain({ ref: host.name }, { signal }),
    [host.name, host.duty, vms, health],
  );
}
