import { Code, ConnectError, createRouterTransport, type ServiceImpl } from "@connectrpc/connect";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { use } from "../api/client.ts";
import { ExecService } from "../api/gen/pool/v1/exec_pb.ts";
import { followLogs, Shell } from "./exec.ts";
import { pause } from "./keyboard.ts";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const SIZE = { rows: 24, columns: 80 };
const LOST = new ConnectError("the container is migrating", Code.Unavailable);

function connect(agent: Partial<ServiceImpl<typeof ExecService>>) {
  use(createRouterTransport(router => router.service(ExecService, agent)));
  const shown: Buffer[] = [];
  const stop = new AbortController();
  const write = async (data: Uint8Array | string) => void shown.push(Buffer.from(data));
  return {
    sink: { write, stalled: vi.fn(), signal: stop.signal },
    stop,
    text: () => String(Buffer.concat(shown)),
  };
}

/** Wraps a handler so that every other response is lost after the call has taken effect. */
function lossy<Request, Response>(handle: (request: Request) => Response) {
  let calls = 0;
  return async (request: Request) => {
    const response = handle(request);
    await pause(10);
    if (calls++ % 2 === 0) throw LOST;
    return response;
  };
}

test("a shell loses and repeats no byte when responses are lost", async () => {
  const [sessions, input, rows] = [new Set<string>(), [] as number[], [] as number[]];
  const close = vi.fn(() => ({}));
  const { sink, text } = connect({
    start: lossy(({ session }) => sessions.add(session) && {}),
    write: lossy(({ offset, data, resize }) => {
      if (resize) rows.push(resize.rows);
      input.push(...data.slice(input.length - Number(offset), 3));
      return { nextOffset: BigInt(input.length) };
    }),
    read: lossy(({ offset }) => ({
      chunks: [{ data: Uint8Array.from(input.slice(Number(offset))) }],
      nextOffset: BigInt(input.length),
      ...(input.includes(10) && { ended: true, exitCode: 7 }),
    })),
    close,
  });
  const shell = new Shell("web", SIZE, sink);
  const resized = [30, 40, 50].map(rows => shell.resize({ ...SIZE, rows }));
  const done = Promise.all([shell.follow(), shell.type("echo "), shell.type("größe\n"), ...resized]);
  await vi.advanceTimersByTimeAsync(30_000);
  expect([(await done)[0], text(), sessions.size, rows.at(-1)]).toEqual([7, "echo größe\n", 1, 50]);
  expect(close).toHaveBeenCalledOnce();
});

test("a refusal ends a shell, and so does leaving it while its host is silent", async () => {
  for (const error of [new ConnectError("no such session", Code.NotFound), LOST]) {
    const [read, close] = [vi.fn(() => Promise.reject(error)), vi.fn(() => ({}))];
    const { sink, stop } = connect({ start: () => ({}), read, close });
    const failed = expect(new Shell("web", SIZE, sink).follow()).rejects.toThrow();
    await vi.advanceTimersByTimeAsync(2000);
    stop.abort();
    await vi.advanceTimersByTimeAsync(2000);
    await failed;
    expect(read.mock.calls.length > 1).toBe(error === LOST);
    expect(close).toHaveBeenCalledOnce();
  }
});

test("the log continues at its offset, and marks gaps and reboots", async () => {
  const part = (text: string) => ({ chunks: [{ data: new TextEncoder().encode(text) }] });
  const answers: Record<string, object> = {
    "@0": { ...part("one"), boot: "a", nextOffset: 3n },
    "a@3": { ...part("two"), boot: "a", nextOffset: 15n, skippedBytes: 9n },
    "a@15": { ...part("new"), boot: "b", nextOffset: 3n, ended: true, exitCode: 0 },
  };
  const { sink, text } = connect({ logs: lossy(({ boot, offset }) => answers[`${boot}@${offset}`] ?? {}) });
  const code = followLogs("web", sink);
  await vi.advanceTimersByTimeAsync(5000);
  expect(await code).toBe(0);
  expect(text()).toBe("one\n[9 bytes are no longer kept]\ntwo\n[the container has rebooted]\nnew");
  expect(sink.stalled.mock.calls.slice(-2)).toEqual([["The container is migrating."], [""]]);
});
