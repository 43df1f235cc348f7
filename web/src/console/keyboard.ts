import { TYPED_BYTES_MAX } from "../api/gen/limits.ts";

/** Delay before resending bytes that did not fit into the guest's serial buffer. */
const FULL_PAUSE_MS = 50;
/** Delay before retrying an unanswered request. The offset makes the retry idempotent. */
const RETRY_MS = 1000;
/** Maximum queued input, so that a large paste fails instead of exhausting the browser's memory. */
const WAITING_MAX = 1 << 20;

export interface Typed {
  session: string;
  offset: bigint;
  data: Uint8Array<ArrayBuffer>;
}

/** Sends input to a serial console or a screen in order and exactly once, even across connection failures. */
export class Keyboard {
  readonly #send: (typed: Typed) => Promise<bigint>;
  readonly #isLost: (error: unknown) => boolean;
  readonly #session = `web-${crypto.randomUUID()}`;
  #waiting: Uint8Array<ArrayBuffer> = new Uint8Array();
  #offset = 0n;
  #isTyping = false;
  #isOver = false;

  /**
   * `send` resolves with the offset of the first byte not accepted. `isLost` tells whether an error leaves the
   * outcome unknown.
   */
  constructor(send: (typed: Typed) => Promise<bigint>, isLost: (error: unknown) => boolean) {
    this.#send = send;
    this.#isLost = isLost;
  }

  /** Queues input. Rejects if the console refuses the input. */
  async type(text: string | Uint8Array): Promise<void> {
    const more = typeof text === "string" ? new TextEncoder().encode(text) : text;
    if (this.#waiting.length + more.length > WAITING_MAX)
      throw new Error("The guest is not reading input fast enough for this much text.");
    const all = new Uint8Array(this.#waiting.length + more.length);
    all.set(this.#waiting);
    all.set(more, this.#waiting.length);
    this.#waiting = all;
    if (this.#isTyping) return;
    this.#isTyping = true;
    try {
      while (this.#waiting.length > 0 && !this.#isOver) await this.#next();
    } finally {
      this.#isTyping = false;
    }
  }

  end(): void {
    this.#isOver = true;
  }

  async #next(): Promise<void> {
    const data = this.#waiting.slice(0, TYPED_BYTES_MAX);
    let next: bigint;
    try {
      next = await this.#send({ session: this.#session, offset: this.#offset, data });
    } catch (error) {
      if (!this.#isLost(error)) {
        this.#waiting = new Uint8Array();
        throw error;
      }
      return pause(RETRY_MS);
    }
    const taken = Math.min(data.length, Math.max(0, Number(next - this.#offset)));
    this.#offset += BigInt(taken);
    this.#waiting = this.#waiting.slice(taken);
    if (taken < data.length) await pause(FULL_PAUSE_MS);
  }
}

export const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));
