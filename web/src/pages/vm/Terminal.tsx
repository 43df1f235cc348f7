import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { type ClipboardEvent, useEffect, useRef, useState } from "react";
import "@xterm/xterm/css/xterm.css";
import { Dialog } from "../../ui/Dialog.tsx";
import { TextField } from "../../ui/Form.tsx";
import { count } from "../../ui/format.ts";

/** Opens a terminal in `box`. Its escape key moves the focus to the first button in `leave`. */
export function useTerminal() {
  const box = useRef<HTMLDivElement>(null);
  const leave = useRef<HTMLDivElement>(null);
  const terminal = useRef<Terminal>(undefined);
  useEffect(() => {
    const element = box.current;
    if (!element) return;
    const screen = new Terminal({
      fontFamily: getComputedStyle(element).fontFamily,
      fontSize: 13,
      scrollback: 10_000,
      screenReaderMode: true,
      theme: { background: "#10171b", foreground: "#e9eef0" },
      // Links in guest output must not open pages.
      linkHandler: { activate: () => undefined },
    });
    const fit = new FitAddon();
    screen.loadAddon(fit);
    screen.open(element);
    const resized = new ResizeObserver(() => fit.fit());
    resized.observe(element);
    screen.attachCustomKeyEventHandler(event => {
      if (!(event.ctrlKey && event.key === "]")) return true;
      // Ctrl+] leaves the terminal, because all other keys go to the guest.
      if (event.type === "keydown") leave.current?.querySelector("button")?.focus();
      return false;
    });
    terminal.current = screen;
    return () => {
      resized.disconnect();
      screen.dispose();
    };
  }, []);
  return { box, leave, terminal };
}

export const confirmPaste = (confirm: (text: string) => void) => (event: ClipboardEvent) => {
  const pasted = event.clipboardData.getData("text/plain");
  // Confirm a multi-line paste, because a shell would run each line immediately.
  if (!/[\r\n]./.test(pasted)) return;
  event.preventDefault();
  event.stopPropagation();
  confirm(pasted);
};

export function Send({
  text,
  onSend,
  onClose,
}: {
  text: string;
  onSend: (text: string) => void;
  onClose: () => void;
}) {
  const [value, setValue] = useState(text);
  const lines = value.split("\n").length;
  return (
    <Dialog title="Send text to the guest" onClose={onClose}>
      <div className="body">
        <TextField
          label="Text"
          value={value}
          onChange={setValue}
          lines
          hint="The text is sent exactly as entered."
        />
        {lines > 1 && <p>The text has {count(lines, "line")}. A shell runs each line immediately.</p>}
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={onClose}>
          Cancel
        </button>
        <button
          type="button"
          className="btn main"
          onClick={() => {
            onSend(value);
            onClose();
          }}
        >
          {lines > 1 ? `Send ${count(lines, "line")}` : "Send"}
        </button>
      </div>
    </Dialog>
  );
}
