import { Code, ConnectError } from "@connectrpc/connect";
import { BINDING, binding } from "./binding.ts";
import { ErrorDetailSchema } from "./gen/pool/v1/common_pb.ts";

/** Of one request; a host takes no larger piece. */
export const PIECE_BYTES = 16 * 1024 * 1024;

/** Attempts without a single new byte. */
const ATTEMPTS_MAX = 5;
const PAUSE_MS = 1000;
/** Somebody works on the upload. */
const LOCKED = 423;
/** A host that answers at all removes a file within this time. */
const REMOVAL_MS = 10_000;

/** What a host says to a piece. */
export interface Answer {
  /** 0: nothing came back. */
  status: number;
  /** Where the next piece begins; none: it says nothing of it. */
  offset: number | undefined;
  text: string;
}

export type Send = (
  path: string,
  piece: Blob,
  tell: (sent: number) => void,
  signal: AbortSignal,
) => Promise<Answer>;

/** Asks a host to remove what is at a path; resolves with the code of its answer. */
export type Remove = (path: string) => Promise<number>;

/** The same for the same file, so that choosing it again goes on with it, also after the page was closed. */
export async function idOf(file: File, user: string): Promise<string> {
  const name = JSON.stringify([user, file.name, file.size, file.lastModified]);
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(name));
  return Array.from(new Uint8Array(hash, 0, 16), byte => byte.toString(16).padStart(2, "0")).join("");
}

/** Sends a file in pieces to the host of this page. The host says where it goes on, also after a break or at another host. */
export async function upload(
  file: Blob,
  id: string,
  tell: (done: number) => void,
  signal: AbortSignal,
  send: Send = sender,
  pauseMs = PAUSE_MS,
): Promise<void> {
  let offset = 0;
  let attempts = 0;
  while (offset < file.size) {
    const from = offset;
    const path = `/upload/${id}?size=${file.size}&offset=${from}`;
    const answer = await send(path, file.slice(from, from + PIECE_BYTES), sent => tell(from + sent), signal);
    signal.throwIfAborted();
    if (answer.offset !== undefined && answer.offset !== from) {
      offset = answer.offset;
      attempts = 0;
      tell(offset);
      continue;
    }
    attempts += 1;
    if (!mayPass(answer.status) || attempts === ATTEMPTS_MAX) throw refusal(answer);
    await new Promise(resolve => setTimeout(resolve, attempts * pauseMs));
    signal.throwIfAborted();
  }
}

/** Ends an upload, so that the host has its room again. */
export async function discard(id: string, remove: Remove = remover, pauseMs = PAUSE_MS): Promise<void> {
  for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt += 1) {
    // The last piece is still being written, or read.
    if ((await remove(`/upload/${id}`)) !== LOCKED) return;
    await new Promise(resolve => setTimeout(resolve, attempt * pauseMs));
  }
}

/** A lost connection, a piece that still is being written, a host that is not ready. */
const mayPass = (status: number): boolean => [0, 408, LOCKED, 502, 503].includes(status);

function refusal({ status, text }: Answer): ConnectError {
  const code =
    status === 401 ? Code.Unauthenticated : status === 0 ? Code.Unavailable : Code.FailedPrecondition;
  let said: { message?: string; reason?: string; object?: string; remedy?: string } = {};
  try {
    said = JSON.parse(text);
  } catch {
    // Whoever stands between has answered.
  }
  const { message, reason = "", object = "", remedy = "" } = said;
  const value = { reason, object, remedy };
  const details = reason ? [{ desc: ErrorDetailSchema, value }] : [];
  const plain = status === 0 ? "network: the connection was lost" : `the host has answered ${status}`;
  return new ConnectError(message ?? plain, code, undefined, details);
}

/** `fetch` does not say how much of a request has gone. */
const sendByBrowser: Send = (path, piece, tell, signal) =>
  new Promise(resolve => {
    const request = new XMLHttpRequest();
    const stop = () => request.abort();
    signal.addEventListener("abort", stop, { once: true });
    request.upload.onprogress = event => tell(event.loaded);
    request.onloadend = () => {
      signal.removeEventListener("abort", stop);
      const offset = request.getResponseHeader("upload-offset");
      resolve({
        status: request.status,
        offset: offset === null ? undefined : Number(offset),
        text: request.responseText,
      });
    };
    request.open("PUT", path);
    request.setRequestHeader(BINDING, binding());
    request.send(piece);
  });

const removeByBrowser: Remove = async path =>
  (
    await fetch(path, {
      method: "DELETE",
      headers: { [BINDING]: binding() },
      signal: AbortSignal.timeout(REMOVAL_MS),
    })
  ).status;

let sender = sendByBrowser;
let remover = removeByBrowser;

/** Another way to a host, such as to a pool in memory. */
export function sendBy(send: Send, remove: Remove): void {
  sender = send;
  remover = remove;
}
