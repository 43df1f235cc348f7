import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type Pool, PoolService } from "../../api/gen/pool/v1/pool_pb.ts";
import { list } from "../../ui/format.ts";
import { type Action, calling } from "../action.ts";

/** Starts a rotation of the pool's certificate authority (CA). */
export const rotate: Action<Pool> = {
  name: "Rotate CA",
  call: "PoolService/RotateCa",
  role: "admin",
  disabledReason: pool => (pool.caRotating ? "A CA rotation is already in progress" : ""),
  confirm: () => ({
    title: "Rotate the certificate authority?",
    effects: [
      "A new CA signs all certificates from now on. The old CA stays trusted until you finish the rotation.",
      "Users who logged in with a password must log in again.",
    ],
  }),
  run: async (_, meta) => {
    await client(PoolService).rotateCa({ meta });
    return {};
  },
  command: () => ["pool", "ca", "rotate"],
};

/** Finishes a CA rotation by distrusting the old CA. */
export const finish: Action<Pool> = {
  name: "Finish rotation",
  call: "PoolService/FinishCa",
  role: "admin",
  isDestructive: true,
  disabledReason: ({ caRotating, caPending }) => {
    if (!caRotating) return "Rotate the CA first";
    return caPending.length > 0 ? `Hosts that still have an old certificate: ${list(caPending)}` : "";
  },
  confirm: pool => ({
    title: "Stop trusting the old certificate authority?",
    effects: [
      "Users who have not renewed their certificate lose access with it.",
      "So do programs whose configuration contains only the old CA.",
    ],
    typed: pool.name,
  }),
  ...calling(() => callOf(PoolService.method.finishCa, {})),
  command: () => ["pool", "ca", "finish"],
};
