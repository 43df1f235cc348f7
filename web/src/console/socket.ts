import { client } from "../api/client.ts";
import { faultOf } from "../api/errors.ts";
import { ConsoleService } from "../api/gen/pool/v1/pool_pb.ts";
import { Keyboard } from "./keyboard.ts";

/** One VNC connection over the calls `Screen` and `ScreenInput`, in the shape of a WebSocket, as noVNC expects. */
export class ScreenSocket {
  binaryType = "arraybuffer";
  protocol = "";
  readyState: "open" | "closed" = "open";
  onopen = null;
  onerror = null;
  onmessage: ((event: { data: Uint8Array }) => void) | null = null;
  onclose: ((event: object) => void) | null = null;

  readonly #stop = new AbortController();
  #input: Keyboard | undefined;
  #batch: number[] = [];

  /** Calls `onOpen` once the session exists, and resolves when it has ended. Rejects if the pool refuses it. */
  async run(ref: string, viewer: string, onOpen: () => void): Promise<void> {
    const { signal } = this.#stop;
    const service = client(ConsoleService);
    try {
      for await (const { session, data } of service.screen({ ref, viewer, protocol: "vnc" }, { signal })) {
        if (signal.aborted) break;
        if (this.#input) {
          this.onmessage?.({ data });
          continue;
        }
        this.#input = new Keyboard(
          async piece => (await service.screenInput({ ...piece, ref, session }, { signal })).nextOffset,
          error => !faultOf(error).isFinal,
        );
        onOpen();
      }
    } catch (error) {
      // If the cause of a broken session persists, the next attempt reports it.
      if (!signal.aborted && !this.#input) throw error;
    } finally {
      this.close();
      this.onclose?.({});
    }
  }

  /** Messages of one event share a request, so that network delay cannot make a key of "Send text" repeat. */
  send(data: Uint8Array): void {
    if (this.#batch.length === 0) {
      queueMicrotask(() =>
        this.#input?.type(new Uint8Array(this.#batch.splice(0))).catch(() => this.close()),
      );
    }
    this.#batch.push(...data);
  }

  close(): void {
    this.readyState = "closed";
    this.#input?.end();
    this.#stop.abort();
  }
}
