import { Code, ConnectError } from "@connectrpc/connect";
import { useEffect, useRef, useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { type Fault, faultOf } from "../../api/errors.ts";
import { ConsoleService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmState } from "../../api/model.ts";
import { Cursor } from "../../console/cursor.ts";
import { Keyboard, pause } from "../../console/keyboard.ts";
import { quoted } from "../../ui/shell.ts";
import { FullScreen } from "./FullScreen.tsx";
import { OpenWindow, useOwnWindow } from "./OwnWindow.tsx";
import { confirmPaste, Send, useTerminal } from "./Terminal.tsx";

const RETRY_MS = 1000;
/** Maximum wait for the live stream, so that the log is shown even if the guest is silent. */
const OPEN_MS = 1000;
const OFF: readonly VmState[] = ["stopped", "failed", "suspended", "importing"];

/** The serial console, which survives migrations and reboots. Guest output can affect only the terminal. */
export default function Console({ vm }: { vm: Vm }) {
  const isOwnWindow = useOwnWindow();
  const { box, leave, terminal } = useTerminal();
  const frame = useRef<HTMLDivElement>(null);
  const keyboard = useRef<Keyboard>(undefined);
  const [fault, setFault] = useState<Fault>();
  const [text, setText] = useState<string>();
  const [isPast, setPast] = useState(false);
  const isOff = OFF.includes(vm.state);
  const source: Source = isOff ? "log" : isPast ? "previous" : "live";
  const without = `${vm.name} is ${vm.state === "suspended" ? "suspended" : "stopped"}`;

  useEffect(() => {
    const screen = terminal.current;
    if (!screen) return;
    const stop = new AbortController();
    const cursor = new Cursor();
    // Counts log replays in progress. The terminal must not answer escape sequence queries in old output.
    let replays = 0;
    const show = (data: Uint8Array, isOld: boolean) => {
      if (data.length === 0) return;
      if (isOld) replays += 1;
      screen.write(data, () => {
        if (isOld) replays -= 1;
      });
    };
    const typed = new Keyboard(
      async piece =>
        (await client(ConsoleService).type({ ref: vm.name, ...piece }, { signal: stop.signal })).nextOffset,
      error => !faultOf(error).isFinal,
    );
    keyboard.current = typed;
    const refused = (error: unknown) => !stop.signal.aborted && setFault(faultOf(error));
    const keys = screen.onData(
      data => source !== "previous" && replays === 0 && void typed.type(data).catch(refused),
    );
    screen.reset();
    setFault(undefined);
    follow(vm.name, cursor, show, stop.signal, source).catch(refused);
    if (source !== "previous") screen.focus();
    return () => {
      stop.abort();
      typed.end();
      keys.dispose();
    };
  }, [vm.name, source, terminal]);

  const send = async (what: string) => {
    try {
      await keyboard.current?.type(what.replaceAll(/\r?\n/g, "\r"));
    } catch (error) {
      setFault(faultOf(error));
    }
  };
  return (
    <div className={isOwnWindow ? "console own" : "console"} ref={frame}>
      <FaultText fault={fault} />
      {isOff && <p className="soft">{without}. Its last console output is shown.</p>}
      {source === "previous" && (
        <p className="soft" role="status">
          This is the console output from before the guest last stopped, crashed or rebooted.
        </p>
      )}
      <div className="serial" ref={box} onPasteCapture={confirmPaste(setText)} />
      <div className="tools" ref={leave} style={{ marginTop: 12 }}>
        <Button
          name="Send text"
          call="ConsoleService/Type"
          needs="operator"
          why={isOff ? without : isPast ? "Switch to the current output first" : ""}
          onClick={() => setText("")}
        />
        {!isOff && (
          <Button
            name={isPast ? "Current output" : "Previous output"}
            call="ConsoleService/Previous"
            needs="operator"
            command={quoted(["poolctl", "console", "log", vm.name, ...(isPast ? [] : ["--previous"])])}
            onClick={() => setPast(!isPast)}
          />
        )}
        <FullScreen frame={frame} onChange={() => terminal.current?.focus()} />
        {!isOwnWindow && <OpenWindow name={`console-${vm.id}`} size="width=960,height=640" />}
        {source === "live" && (
          <span className="soft small">
            All keys go to the guest; <kbd>Ctrl</kbd> <kbd>]</kbd> leaves the terminal.
          </span>
        )}
      </div>
      {text !== undefined && <Send text={text} onSend={send} onClose={() => setText(undefined)} />}
    </div>
  );
}

type Show = (data: Uint8Array, isOld: boolean) => void;

/** The output to show: the log plus live output, only the log, or the log of the previous run. */
type Source = "live" | "log" | "previous";

/** Shows the log and then the live output. Gaps in the stream are filled from the log. */
async function follow(
  vm: string,
  cursor: Cursor,
  show: Show,
  signal: AbortSignal,
  source: Source,
): Promise<void> {
  const console = client(ConsoleService);
  if (source === "previous") return show((await console.previous({ ref: vm }, { signal })).data, true);
  if (source === "log") {
    const log = await console.log({ ref: vm }, { signal });
    return show(cursor.unseenOfLog(log), true);
  }
  while (!signal.aborted) {
    const turn = new AbortController();
    const stop = () => turn.abort();
    signal.addEventListener("abort", stop);
    try {
      const pieces = console.follow({ ref: vm }, { signal: turn.signal })[Symbol.asyncIterator]();
      let next = pieces.next();
      // Read the log only after the stream's first chunk, so that there is no gap. Errors are handled below.
      await Promise.race([next.catch(() => undefined), pause(OPEN_MS)]);
      show(cursor.unseenOfLog(await console.log({ ref: vm }, { signal })), true);
      for (let piece = await next; !piece.done; piece = await next) {
        const data = cursor.unseenOfStream(piece.value);
        if (data === undefined) break;
        show(data, false);
        next = pieces.next();
      }
    } catch (error) {
      if (signal.aborted) return;
      const { code } = ConnectError.from(error);
      // FailedPrecondition means that the VM is stopping. The page switches to the log when the state changes.
      if (code !== Code.FailedPrecondition && faultOf(error).isFinal) throw error;
      await pause(RETRY_MS);
    } finally {
      signal.removeEventListener("abort", stop);
      turn.abort();
    }
  }
}
