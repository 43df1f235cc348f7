import { Code, ConnectError } from "@connectrpc/connect";
import { BINDING, binding } from "./binding.ts";
import { UPLOAD_CHUNK_BYTES_MAX } from "./gen/limits.ts";
import { ErrorDetailSchema } from "./gen/pool/v1/common_pb.ts";

/** Maximum number of attempts without progress. */
const ATTEMPTS_MAX = 5;
const PAUSE_MS = 1000;
/** HTTP status while another request is using the upload. */
const LOCKED = 423;
/** Timeout for deleting an upload. */
const REMOVAL_MS = 10_000;

/** A host's response to an upload chunk. */
export interface Answer {
  /** HTTP status; 0 if there was no response. */
  status: number;
  /** Offset of the next chunk, if the response has one. */
  offset: number | undefined;
  text: string;
}

export type Send = (
  path: string,
  piece: Blob,
  tell: (sent: number) => void,
  signal: AbortSignal,
) => Promise<Answer>;

/** Deletes the upload at `path` and resolves with the HTTP status. */
export type Remove = (path: string) => Promise<number>;

/** Derives a stable upload ID from the file, so that choosing the file again resumes the upload. */
export async function idOf(file: File, user: string): Promise<string> {
  const name = JSON.stringify([user, file.name, file.size, file.lastModified]);
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(name));
  return Array.from(new Uint8Array(hash, 0, 16), byte => byte.toString(16).padStart(2, "0")).join("");
}

/** Uploads a file in chunks to the serving host. Each response gives the offset from which to continue. */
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
    const answer = await send(
      path,
      file.slice(from, from + UPLOAD_CHUNK_BYTES_MAX),
      sent => tell(from + sent),
      signal,
    );
    signal.throwIfAborted();
    if (answer.offset !== undefined && answer.offset !== from) {
      offset = answer.offset;
      attempts = 0;
      tell(offset);
      continue;
    }
    attempts += 1;
    if (!isTransient(answer.status) || attempts === ATTEMPTS_MAX) throw refusal(answer);
    await new Promise(resolve => setTimeout(resolve, attempts * pauseMs));
    signal.throwIfAborted();
  }
}

/** Deletes an upload to free its space on the host. */
export async function discard(id: string, remove: Remove = remover, pauseMs = PAUSE_MS): Promise<void> {
  for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt += 1) {
    // The upload is locked while its last chunk is being written or read.
    if ((await remove(`/upload/${id}`)) !== LOCKED) return;
    await new Promise(resolve => setTimeout(resolve, attempt * pauseMs));
  }
}

/** Whether a status is transient: a lost connection, a locked upload, or a host that is not ready. */
const isTransient = (status: number): boolean => [0, 408, LOCKED, 502, 503].includes(status);

function refusal({ status, text }: Answer): ConnectError {
  const code =
    status === 401 ? Code.Unauthenticated : status === 0 ? Code.Unavailable : Code.FailedPrecondition;
  let said: { message?: string; reason?: string; object?: string; remedy?: string } = {};
  try {
    said = JSON.parse(text);
  } catch {
    // The body is not JSON, so it probably came from a proxy.
  }
  const { message, reason = "", object = "", remedy = "" } = said;
  const value = { reason, object, remedy };
  const details = reason ? [{ desc: ErrorDetailSchema, value }] : [];
  const plain =
    status === 0 ? "network: the connection was lost" : `the host responded with HTTP status ${status}`;
  return new ConnectError(message ?? plain, code, undefined, details);
}

/** Uses XMLHttpRequest because `fetch` does not report upload progress. */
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

/** Replaces the upload transport, for example with the in-memory pool. */
export function sendBy(send: Send, remove: Remove): void {
  sender = send;
  remover = remove;
}
