import { expect, test } from "vitest";
import { faultOf } from "./errors.ts";
import { UPLOAD_CHUNK_BYTES_MAX } from "./gen/limits.ts";
import { type Answer, discard, type Send, upload } from "./upload.ts";

const FILE = new Blob([new Uint8Array(UPLOAD_CHUNK_BYTES_MAX + 10)]);
const go = (send: Send, tell: (done: number) => void = () => {}) =>
  upload(FILE, "disk-0001", tell, new AbortController().signal, send, 0);

/** A mock host that has received `have` bytes and sends the responses in `first` before any others. */
function host(have: number, first: Answer[] = []) {
  const asked: string[] = [];
  const send: Send = async (path, piece) => {
    asked.push(path);
    const answer = first.shift();
    if (answer) return answer;
    const offset = Number(new URLSearchParams(path.split("?")[1]).get("offset"));
    if (offset !== have) return { status: 409, offset: have, text: "" };
    have += piece.size;
    return { status: 204, offset: have, text: "" };
  };
  return { send, asked, have: () => have };
}

test("an upload is chunked and resumes at the host's offset", async () => {
  const there = host(UPLOAD_CHUNK_BYTES_MAX);
  const told: number[] = [];
  await go(there.send, done => told.push(done));
  expect(there.asked).toEqual(
    [0, UPLOAD_CHUNK_BYTES_MAX].map(at => `/upload/disk-0001?size=${FILE.size}&offset=${at}`),
  );
  expect(there.have()).toBe(FILE.size);
  expect(told.at(-1)).toBe(FILE.size);
});

test("a lost connection is tried again, and a refusal is not", async () => {
  const lost = { status: 0, offset: undefined, text: "" };
  const there = host(0, [lost, lost]);
  await go(there.send);
  expect(there.have()).toBe(FILE.size);
  const dead = host(0, Array(9).fill(lost));
  await expect(go(dead.send)).rejects.toThrow("connection was lost");
  expect(dead.asked).toHaveLength(5);
  const text = JSON.stringify({ message: "no room", reason: "UPLOAD_NO_ROOM", remedy: "free some" });
  const full = host(0, [{ status: 507, offset: undefined, text }]);
  const fault = await go(full.send).then(() => undefined, faultOf);
  expect(fault).toMatchObject({ reason: "UPLOAD_NO_ROOM", remedy: "Free some.", isFinal: true });
  expect(full.asked).toHaveLength(1);
});

test("an upload is deleted once it is unlocked", async () => {
  const asked: string[] = [];
  const codes = [423, 423, 204];
  const remove = async (path: string) => {
    asked.push(path);
    return codes.shift() ?? 500;
  };
  await discard("disk-0001", remove, 0);
  expect(asked).toEqual(Array(3).fill("/upload/disk-0001"));
});
