import type { Transport } from "@connectrpc/connect";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { faultOf } from "./errors.ts";

/** Asks the user to confirm the login, and resolves with false if the user declines. */
type Ask = () => Promise<boolean>;

let ask: Ask | undefined;
/** The open question, which concurrent calls share. */
let pending: Promise<boolean> | undefined;

export function confirmBy(next: Ask | undefined): void {
  ask = next;
  pending = undefined;
}

/** Rethrows an error, unless it asks for a confirmation and the user gives it. */
async function confirmAfter(error: unknown): Promise<void> {
  if (!ask || faultOf(error).reason !== "CERTIFICATE_NEEDED") throw error;
  pending ??= ask().finally(() => {
    pending = undefined;
  });
  if (!(await pending)) throw error;
}

/**
 * Repeats a call once after the confirmation that it needs. The daemon refuses such a call before it has any effect,
 * so the request ID stays valid.
 */
export const withConfirmation = (inner: Transport): Transport => ({
  async unary(...call) {
    try {
      return await inner.unary(...call);
    } catch (error) {
      await confirmAfter(error);
      return inner.unary(...call);
    }
  },
  async stream(method, signal, timeoutMs, header, input, values) {
    // gRPC-Web has only server streams, so the input is a single message.
    const requests = await collect(input);
    const open = () => inner.stream(method, signal, timeoutMs, header, createAsyncIterable(requests), values);
    // The refusal is in the response headers, so no message has been delivered yet.
    try {
      return await open();
    } catch (error) {
      await confirmAfter(error);
      return open();
    }
  },
});

async function collect<Item>(source: AsyncIterable<Item>): Promise<Item[]> {
  const items: Item[] = [];
  for await (const item of source) items.push(item);
  return items;
}
