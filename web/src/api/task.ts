import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "./client.ts";
import { TaskService } from "./gen/pool/v1/pool_pb.ts";

/** Waits until a task has succeeded. Throws if it fails, is cancelled, or can no longer be followed. */
export async function completed({ id }: { id: bigint }): Promise<void> {
  for await (const { state, error } of client(TaskService).watch({ id })) {
    if (state === "done") return;
    if (state !== "running")
      throw new ConnectError(error || "the task was cancelled", Code.FailedPrecondition);
  }
  throw new ConnectError(
    "the host stopped reporting on the task, which may still be running",
    Code.Unavailable,
  );
}

/** Returns a handler that prefixes an error's message with what has been done before the error. */
export const after =
  (done: string) =>
  (error: unknown): never => {
    const { rawMessage, code, details } = ConnectError.from(error);
    throw Object.assign(new ConnectError(`${done}: ${rawMessage}`, code), { details });
  };
