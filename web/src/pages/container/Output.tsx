import { useEffect, useRef, useState } from "react";
import { FaultText } from "../../actions/FaultText.tsx";
import { type Fault, faultOf } from "../../api/errors.ts";
import type { Vm } from "../../api/model.ts";
import { followLogs, Shell, type Sink } from "../../console/exec.ts";
import { Text } from "../../ui/Text.tsx";
import { FullScreen } from "../vm/FullScreen.tsx";
import { confirmPaste, Send, useTerminal } from "../vm/Terminal.tsx";

/** The Logs and Shell tabs of a container. */
export default function Output({ vm, isShell }: { vm: Vm; isShell: boolean }) {
  const { box, leave, terminal } = useTerminal();
  const frame = useRef<HTMLDivElement>(null);
  const [end, setEnd] = useState<{ code?: number | undefined; fault?: Fault }>();
  const [stalled, setStalled] = useState("");
  const [pasted, setPasted] = useState<string>();
  const [turn, setTurn] = useState(0);
  const isUp = ["running", "migrating", "paused", "stopping"].includes(vm.state);

  // A log that has ended continues when the container runs again.
  const run = `${vm.state} ${vm.sinceMs} ${vm.container?.process}`;
  const followed = useRef(run);
  useEffect(() => {
    if (isShell || !end || followed.current === run) return;
    followed.current = run;
    setTurn(now => now + 1);
  }, [isShell, end, run]);

  const isOpen = isUp || !isShell;
  // biome-ignore lint/correctness/useExhaustiveDependencies: `turn` opens the log or a shell again
  useEffect(() => {
    const screen = terminal.current;
    if (!screen || !isOpen) return;
    const stop = new AbortController();
    const sink: Sink = {
      write: data => new Promise(resolve => screen.write(data, resolve)),
      stalled: setStalled,
      signal: stop.signal,
    };
    const finish = (result: typeof end) => {
      if (!stop.signal.aborted) setEnd(result);
      stop.abort();
    };
    const fail = (error: unknown) => finish({ fault: faultOf(error) });
    const size = () => ({ rows: screen.rows, columns: screen.cols });
    screen.reset();
    screen.options = { convertEol: !isShell, disableStdin: !isShell };
    setEnd(undefined);
    const shell = isShell ? new Shell(vm.name, size(), sink) : undefined;
    const listeners = [
      screen.onData(data => shell?.type(data).catch(fail)),
      screen.onResize(() => shell?.resize(size()).catch(fail)),
    ];
    (shell?.follow() ?? followLogs(vm.name, sink)).then(code => finish({ code }), fail);
    // Deferred, because the frame takes the focus after a navigation.
    if (shell) queueMicrotask(() => screen.focus());
    return () => {
      stop.abort();
      for (const listener of listeners) listener.dispose();
    };
  }, [vm.name, isShell, isOpen, turn]);

  const status = () => {
    if (!isOpen) return `${vm.name} is ${vm.state}. A shell needs a running container.`;
    if (end?.code !== undefined) return `The ${isShell ? "shell" : "process"} exited with code ${end.code}.`;
    if (end) return end.fault ? "" : "The output has ended.";
    if (stalled) return `Waiting. ${stalled}`;
    return isShell ? "Leaving this tab ends the shell." : "Following the output. The last MiB is kept.";
  };
  return (
    <div className="console" ref={frame}>
      <FaultText fault={isOpen ? end?.fault : undefined} />
      <div className="serial" ref={box} onPasteCapture={isShell ? confirmPaste(setPasted) : undefined} />
      <div className="tools" ref={leave} style={{ marginTop: 12 }}>
        <button
          type="button"
          className="btn"
          aria-disabled={!isOpen || undefined}
          onClick={() => setTurn(turn + 1)}
        >
          {isShell ? "New shell" : "Reload"}
        </button>
        <FullScreen frame={frame} onChange={() => terminal.current?.focus()} />
        <span role="status">
          <Text>{status()}</Text>
        </span>
        <span className="soft small">
          <kbd>Ctrl</kbd> <kbd>]</kbd> leaves the terminal.
        </span>
      </div>
      {pasted !== undefined && (
        <Send
          text={pasted}
          onSend={text => terminal.current?.paste(text)}
          onClose={() => setPasted(undefined)}
        />
      )}
    </div>
  );
}
