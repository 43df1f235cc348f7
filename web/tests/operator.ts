import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import type { Interceptor } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import { expect, vi } from "vitest";
import type { Action, ActionResult, Meta, Prompt } from "../src/actions/action.ts";
import { type Call, dryRun, type Trial } from "../src/api/call.ts";
import { client, use } from "../src/api/client.ts";
import { faultOf } from "../src/api/errors.ts";
import { LiveService } from "../src/api/gen/pool/v1/live_pb.ts";
import { UserService } from "../src/api/gen/pool/v1/pool_pb.ts";
import type { VmState } from "../src/api/model.ts";
import { RequestId } from "../src/api/request.ts";
import { sendBy } from "../src/api/upload.ts";
import { Store } from "../src/live/store.ts";
import { Stream } from "../src/live/stream.ts";
import { ACTIONS } from "./coverage.ts";

/**
 * Runs the console's actions against real daemons, as its buttons do. `xtask/src/web/actions.rs` sets the
 * environment.
 */
const env = (name: string): string => process.env[name] ?? "";
export const CONTROL = env("POOL_CONTROL");
/** The test guest's kernel. */
export const PROBE = env("POOL_PROBE");
/** A temporary directory that is removed with the pool. */
export const DIRECTORY = dirname(CONTROL);

const WAIT_OPTIONS = { timeout: 50_000, interval: 20 };

/** Names of the actions and of the calls that have run. */
export const ran = new Set<string>();
export const called = new Set<string>();

const store = new Store(draw => draw());
const stream = new Stream({
  open: signal => client(LiveService).watch({}, { signal }),
  take: update => store.apply(update),
  tell: () => undefined,
});
let proxy: ChildProcess | undefined;

/** The pool state, as pages see it. */
export const now = store.snapshot;

export const poolctl = (...words: string[]): string =>
  execFileSync(env("POOL_POOLCTL"), ["--config", env("POOL_CONFIG"), ...words], {
    encoding: "utf8",
    stdio: "pipe",
  });

/** Starts `poolctl web`. Its address works once. */
export async function startProxy(): Promise<{ started: ChildProcess; address: string }> {
  const started = spawn(env("POOL_POOLCTL"), ["--config", env("POOL_CONFIG"), "web"], { stdio: "pipe" });
  const [address] = await once(createInterface(started.stdout), "line");
  return { started, address };
}

/** Opens the console's connection through a new `poolctl web`. */
export async function openPool(): Promise<void> {
  closePool();
  const { started, address } = await startProxy();
  proxy = started;
  const welcome = await fetch(address);
  const cookie = welcome.headers.get("set-cookie")?.split(";")[0] ?? "";
  const secret = /data-secret="(.*?)"/.exec(await welcome.text())?.[1] ?? "";
  const baseUrl = new URL(address).origin;
  const headers = { origin: baseUrl, cookie, "poolctl-web-secret": secret };
  const record: Interceptor = next => request => {
    called.add(`${request.service.name}/${request.method.name}`);
    for (const [name, value] of Object.entries(headers)) request.header.set(name, value);
    return next(request);
  };
  use(createGrpcWebTransport({ baseUrl, interceptors: [record] }));
  sendBy(
    async (path, body, _, signal) => {
      const answer = await fetch(baseUrl + path, { method: "PUT", headers, body, signal });
      const offset = answer.headers.get("upload-offset");
      return {
        status: answer.status,
        offset: offset ? Number(offset) : undefined,
        text: await answer.text(),
      };
    },
    async path => (await fetch(baseUrl + path, { method: "DELETE", headers })).status,
  );
  // The stream retries silently, whereas this call reports a connection error.
  await client(UserService).whoAmI({});
  stream.start();
  await until(() => now().isReady);
}

export function closePool(): void {
  stream.end();
  store.forget();
  proxy?.kill();
}

/** Sends the harness a command for a machine, such as `kill h3`. */
export async function machine(...words: string[]): Promise<void> {
  const socket = connect(CONTROL);
  socket.write(`${words.join(" ")}\n`);
  expect(await text(socket)).toBe("ok");
}

type Source<Value> = () => Value | undefined | Promise<Value | undefined>;

/** Waits until there is a value other than `false`. */
export const until = <Value>(source: Source<Value | false>): Promise<Value> =>
  vi.waitFor(async () => {
    const value = await source();
    if (value === undefined || value === false) throw new Error(`timed out: ${source}`);
    return value;
  }, WAIT_OPTIONS);

export const meta = (): Meta => new RequestId().meta;

/** Waits until the task of an action has succeeded. */
export async function finished({ task }: ActionResult): Promise<void> {
  if (task === undefined) return;
  const ended = await until(() => now().tasks.find(each => each.id === task && each.state !== "running"));
  expect(`${ended.state}${ended.error}`).toBe("done");
}

/** Waits until the action is enabled for the object. */
const enabled = <Target>(action: Pick<Action<Target>, "name" | "disabledReason">, source: Source<Target>) =>
  vi.waitFor(async () => {
    const target = await source();
    const why = target === undefined ? "there is no such object" : action.disabledReason(target);
    if (why) throw new Error(`“${action.name}” is not offered: ${why}`);
    return target as Target;
  }, WAIT_OPTIONS);

/** Counts an action as run, and returns it. */
export function counted<Variant extends object>(action: Variant): Variant {
  const name = ACTIONS.get(action);
  if (name) ran.add(name);
  return action;
}

/** Runs a dry run. Returns the objects by effect, the sentences, and the reason codes of the refusals. */
export async function outcomeOf(trial: Trial) {
  const { consequences, refusals } = await dryRun(trial);
  const objects = (effect: string) =>
    consequences.filter(each => each.effect === effect).map(each => each.object);
  return {
    deleted: objects("deleted"),
    warned: objects("warning"),
    kept: objects("kept"),
    text: consequences.map(({ object, text }) => `${object} ${text}`).join("\n"),
    refusals: refusals.map(each => each.reason || each.message),
  };
}

/** Opens the dialog of an action, and returns what it lists. */
export const tried = async <Target>(action: Action<Target>, source: Source<Target>) =>
  outcomeOf([action.calls?.(await enabled(action, source)) ?? []]);

/** Runs an action. Its dry run must have been refused exactly if the action is. */
async function asForetold(calls: Call[] | undefined, run: () => Promise<ActionResult>): Promise<void> {
  const foretold = calls && (await dryRun([calls])).refusals[0];
  const result = await run().catch(error => {
    if (calls)
      expect(foretold?.reason, `the dry run of a call that failed with ${error}`).toBe(faultOf(error).reason);
    throw error;
  });
  expect(foretold, "the dry run's refusal of an accepted call").toBeUndefined();
  await finished(result);
}

/** Presses the button of an action, and waits for its task. */
export async function press<Target>(action: Action<Target>, source: Source<Target>): Promise<void> {
  const target = await enabled(action, source);
  await asForetold(action.calls?.(target), () => counted(action).run(target, meta()));
}

/** Answers the prompt of an action, and waits for its task. */
export async function answer<Target>(
  prompt: Pick<Prompt<Target>, "name" | "disabledReason" | "fieldError" | "calls" | "run">,
  source: Source<Target>,
  word: string,
): Promise<void> {
  const target = await enabled(prompt, source);
  expect(prompt.fieldError?.(word, target) ?? "").toBe("");
  await asForetold(prompt.calls?.(target, word), () => counted(prompt).run(target, word, meta()));
}

/** The alternative that the dialog of an action offers. */
export function other<Variant>({ alternative }: { alternative?: { by: Variant } }): Variant {
  if (!alternative) throw new Error("the action has no alternative");
  return alternative.by;
}

/** Resolves with the reason code of a refusal. */
export const refusal = (attempt: Promise<unknown>): Promise<string> =>
  attempt.then(
    () => "not refused",
    error => faultOf(error).reason || String(error),
  );

export const pool = () => now().pool;
export const host = (name: string) => () => now().hostByName.get(name);
export const vm = (name: string) => () => now().vmByName.get(name);
export const volume = (name: string) => () => now().volumeByName.get(name);
export const vmIn = (name: string, state: VmState) => until(() => vm(name)()?.state === state && vm(name)());

/** The address at which the hosts reach this process. */
export async function ownAddress(): Promise<string> {
  const { hostname, port } = new URL(`https://${now().hosts[0]?.address}`);
  const socket = connect(Number(port), hostname);
  await once(socket, "connect");
  const address = socket.localAddress ?? "";
  socket.destroy();
  return address;
}
