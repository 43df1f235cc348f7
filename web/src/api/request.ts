import type { Fault } from "./errors.ts";

const LENGTH = 16;

/** The idempotency key of one change. A request with the same ID is applied once, even if sent to another host. */
export class RequestId {
  #id = random();

  get meta(): { requestId: string } {
    return { requestId: this.#id };
  }

  /** Renews the ID after a refusal, which the pool would replay. Keeps the ID if the outcome is unknown. */
  after(fault: Fault): void {
    if (fault.isFinal) this.#id = random();
  }
}

const random = (): string => `web-${randomHex(LENGTH)}`;

/** Returns `length` cryptographically random bytes in lower-case hexadecimal. */
export function randomHex(length: number): string {
  const bytes = crypto.getRandomValues(new Uint8Array(length));
  return Array.from(bytes, byte => byte.toString(16).padStart(2, "0")).join("");
}
