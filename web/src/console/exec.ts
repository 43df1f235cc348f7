import { client } from "../api/client.ts";
import { faultOf } from "../api/errors.ts";
import { type ContainerOutput, ExecService } from "../api/gen/pool/v1/exec_pb.ts";
import { randomHex } from "../api/request.ts";
import { Keyboard, pause } from "./keyboard.ts";

/** A container's log and shell. Every call has an offset, so repeating it after a migration loses no byte. */

const RETRY_MS = 500;

/** The destination of a container's output. */
export interface Sink {
  /** Resolves when the data has been shown, which gives backpressure. */
  write: (data: Uint8Array | string) => Promise<void>;
  /** Receives the reason why a call is being retried, and "" once it has succeeded. */
  stalled: (reason: string) => void;
  signal: AbortSignal;
}

async function retried<Value>(sink: Sink, call: (options: { signal: AbortSignal }) => Promise<Value>) {
  const { signal } = sink;
  for (;;) {
    try {
      const value = await call({ signal });
      signal.throwIfAborted();
      sink.stalled("");
      return value;
    } catch (error) {
      const fault = faultOf(error);
      if (signal.aborted || fault.isFinal) throw error;
      sink.stalled(fault.message);
      await pause(RETRY_MS);
    }
  }
}

const show = (sink: Sink, output: ContainerOutput) =>
  Promise.all(output.chunks.map(({ data }) => sink.write(data)));

/** Shows the log until the container stops, and resolves with its exit code. */
export async function followLogs(vm: string, sink: Sink): Promise<number | undefined> {
  let position = { boot: "", offset: 0n };
  for (;;) {
    const output = await retried(sink, options =>
      client(ExecService).logs({ vm, ...position, wait: true }, options),
    );
    if (position.boot && position.boot !== output.boot) await sink.write("\n[the container has rebooted]\n");
    if (output.skippedBytes > 0n) await sink.write(`\n[${output.skippedBytes} bytes are no longer kept]\n`);
    await show(sink, output);
    if (output.ended) return output.exitCode;
    position = { boot: output.boot, offset: output.nextOffset };
  }
}

export interface Size {
  rows: number;
  columns: number;
}

/** An interactive shell. Aborting the sink's signal ends it. */
export class Shell {
  readonly #id: { vm: string; session: string };
  readonly #sink: Sink;
  readonly #started: Promise<unknown>;
  readonly #keyboard: Keyboard;
  #size: Size;
  #isResizing = false;

  constructor(vm: string, size: Size, sink: Sink) {
    this.#id = { vm, session: randomHex(16) };
    this.#sink = sink;
    this.#size = size;
    const request = { ...this.#id, terminal: size, env: { TERM: "xterm-256color" } };
    this.#started = retried(sink, options => client(ExecService).start(request, options));
    this.#keyboard = new Keyboard(
      ({ offset, data }) => this.#write({ offset, data }),
      () => false,
    );
  }

  /** Shows the output until the shell exits, and resolves with its exit code. */
  async follow(): Promise<number | undefined> {
    try {
      await this.#started;
      for (let offset = 0n; ;) {
        const output = await retried(this.#sink, options =>
          client(ExecService).read({ ...this.#id, offset }, options),
        );
        await show(this.#sink, output);
        if (output.ended) return output.exitCode;
        offset = output.nextOffset;
      }
    } finally {
      this.#keyboard.end();
      // If this call is lost, the agent ends the idle session.
      client(ExecService)
        .close(this.#id)
        .catch(() => undefined);
    }
  }

  type(text: string): Promise<void> {
    return this.#keyboard.type(text);
  }

  /** Sends one size at a time, so that the newest arrives last. */
  async resize(size: Size): Promise<void> {
    this.#size = size;
    if (this.#isResizing) return;
    this.#isResizing = true;
    await this.#write({ resize: size }).finally(() => {
      this.#isResizing = false;
    });
    if (this.#size !== size) await this.resize(this.#size);
  }

  async #write(input: { offset: bigint; data: Uint8Array } | { resize: Size }): Promise<bigint> {
    await this.#started;
    const request = { ...this.#id, ...input };
    return (await retried(this.#sink, options => client(ExecService).write(request, options))).nextOffset;
  }
}
