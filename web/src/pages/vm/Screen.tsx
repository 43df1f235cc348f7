import RFB from "@novnc/novnc";
import { type RefObject, useEffect, useRef, useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { startWithScreen } from "../../actions/vm/pc.ts";
import { type Fault, faultOf } from "../../api/errors.ts";
import type { Vm } from "../../api/model.ts";
import { pause } from "../../console/keyboard.ts";
import { type Combination, LAYOUTS, translate } from "../../console/layout.ts";
import { ScreenSocket } from "../../console/socket.ts";
import { isOff } from "../../display.ts";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { count } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { FullScreen } from "./FullScreen.tsx";
import { OpenWindow, useOwnWindow } from "./OwnWindow.tsx";

const RECONNECT_MS = 300;
/** Delay after a refusal, whose cause may pass: the VM is recovering, or has too many viewers. */
const REFUSED_MS = 3000;
/** Time for pressing and releasing one key. QEMU needs 20 ms, and drops keys if its queue overflows. */
const KEY_MS = 30;
/** Maximum length of a text, which takes a few minutes to type. */
const TEXT_MAX = 4096;
const LAYOUT_KEY = "keyboard-layout";

/** The screen of a q35 VM. It reconnects after a migration or reboot. */
export default function Screen({ vm }: { vm: Vm }) {
  const isOwnWindow = useOwnWindow();
  if (!isOff(vm) && vm.state !== "suspended") return <Viewer vm={vm} isOwnWindow={isOwnWindow} />;
  return (
    <div className="tools">
      <span className="soft">{vm.name} is not running, so it has no screen.</span>
      {!startWithScreen.disabledReason(vm) && <ActionButton action={startWithScreen} target={vm} />}
    </div>
  );
}

function Viewer({ vm, isOwnWindow }: { vm: Vm; isOwnWindow: boolean }) {
  const frame = useRef<HTMLDivElement>(null);
  const box = useRef<HTMLDivElement>(null);
  const { rfb, fault } = useConnection(vm.name, box);
  const typing = useTyping(rfb);
  const [isAsking, setAsking] = useState(false);
  const why = !rfb ? "The screen is not connected" : vm.state === "paused" ? `${vm.name} is paused` : "";
  return (
    <div className={isOwnWindow ? "screen own" : "screen"} ref={frame}>
      <div className="tools">
        <Button
          name="Ctrl-Alt-Del"
          call="ConsoleService/ScreenInput"
          needs="operator"
          why={why}
          command={quoted(["poolctl", "console", "keys", vm.name, "ctrl-alt-del"])}
          onClick={() => typing.type([["ControlLeft", "AltLeft", "Delete"]])}
        />
        <Button
          name={typing.isBusy ? "Stop typing" : "Send text"}
          call="ConsoleService/ScreenInput"
          needs="operator"
          why={why}
          onClick={() => (typing.isBusy ? typing.type([]) : setAsking(true))}
        />
        <FullScreen frame={frame} onChange={() => rfb?.focus()} />
        {!isOwnWindow && <OpenWindow name={`screen-${vm.id}`} size="width=1280,height=850" />}
        <span className="soft small" role="status">
          {rfb ? (
            <>
              Connected. All keys go to the guest; <kbd>Ctrl</kbd> <kbd>]</kbd> leaves the screen.
            </>
          ) : (
            "Connecting…"
          )}
          {typing.isCut && " The connection ended before all text was typed."}
        </span>
      </div>
      <FaultText fault={fault} />
      <div
        className="display"
        ref={box}
        onKeyDownCapture={event => {
          // Windows reports AltGr as Ctrl and Alt, and many layouts need it for "]".
          if (!event.ctrlKey || event.altKey || event.key !== "]") return;
          event.stopPropagation();
          for (const code of ["ControlLeft", "ControlRight"]) rfb?.sendKey(0, code, false);
          frame.current?.querySelectorAll("button")[1]?.focus();
        }}
      />
      {isAsking && <SendText os={vm.pc?.os ?? ""} onSend={typing.type} onClose={() => setAsking(false)} />}
    </div>
  );
}

/** Keeps noVNC connected inside `box`. `rfb` is set while the screen is shown. */
function useConnection(vm: string, box: RefObject<HTMLElement | null>) {
  const [rfb, setRfb] = useState<RFB>();
  const [fault, setFault] = useState<Fault>();
  useEffect(() => {
    const element = box.current;
    if (!element) return;
    const viewer = crypto.randomUUID();
    let socket = new ScreenSocket();
    let isOver = false;
    const show = () => {
      const next = new RFB(element, socket);
      next.scaleViewport = true;
      next.background = "none";
      next.addEventListener("connect", () => {
        setRfb(next);
        setFault(undefined);
        const canvas = element.querySelector("canvas");
        if (canvas) Object.assign(canvas, { tabIndex: 0, role: "application", ariaLabel: `Screen of ${vm}` });
        // A reconnection must not redirect text that the user is typing into a field.
        if (!document.activeElement?.matches("input, textarea, select")) next.focus({ preventScroll: true });
      });
      next.addEventListener("disconnect", () => setRfb(now => (now === next ? undefined : now)));
    };
    const connect = async () => {
      for (; !isOver; socket = new ScreenSocket()) {
        const refusal = await socket.run(vm, viewer, show).then(() => undefined, faultOf);
        setFault(refusal);
        await pause(refusal?.isFinal ? REFUSED_MS : RECONNECT_MS);
      }
    };
    void connect();
    return () => {
      isOver = true;
      socket.close();
    };
  }, [vm, box]);
  return { rfb, fault };
}

/** Types combinations at the guest's pace. Typing never continues on a new connection, since the guest may have rebooted. */
function useTyping(rfb: RFB | undefined) {
  const [job, setJob] = useState<{ rfb: RFB | undefined; rest: readonly Combination[] }>();
  useEffect(() => {
    const [keys, ...rest] = job?.rest ?? [];
    if (!keys || !rfb || job?.rfb !== rfb) return;
    const timer = setTimeout(() => {
      for (const code of keys) rfb.sendKey(0, code, true);
      for (const code of keys.toReversed()) rfb.sendKey(0, code, false);
      setJob({ rfb, rest });
      if (rest.length === 0) rfb.focus({ preventScroll: true });
    }, keys.length * KEY_MS);
    return () => clearTimeout(timer);
  }, [job, rfb]);
  const hasRest = Boolean(job?.rest.length);
  const isBusy = hasRest && rfb !== undefined && job?.rfb === rfb;
  return { isBusy, isCut: hasRest && !isBusy, type: (rest: readonly Combination[]) => setJob({ rfb, rest }) };
}

interface SendProperties {
  os: string;
  onSend: (keys: readonly Combination[]) => void;
  onClose: () => void;
}

function SendText({ os, onSend, onClose }: SendProperties) {
  const [text, setText] = useState("");
  const [layout, setLayout] = useState(() => localStorage.getItem(LAYOUT_KEY) ?? "us");
  const keys = translate(text.slice(0, TEXT_MAX), layout, os);
  const tooLong = text.length > TEXT_MAX ? `Enter at most ${count(TEXT_MAX, "character")}` : undefined;
  const why = typeof keys === "string" ? `This layout has no key for “${keys}”` : tooLong;
  const send = () => {
    if (tooLong || typeof keys === "string") return;
    localStorage.setItem(LAYOUT_KEY, layout);
    onSend(keys);
    onClose();
  };
  return (
    <Dialog title="Send text to the guest" onClose={onClose}>
      <div className="body">
        <TextField
          label="Text"
          lines
          value={text}
          why={why}
          onChange={setText}
          hint="Each line break presses Enter."
        />
        <Select
          label="Keyboard layout of the guest"
          value={layout}
          onChange={setLayout}
          options={Object.entries(LAYOUTS).map(([value, { label }]) => ({ value, label }))}
        />
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={onClose}>
          Cancel
        </button>
        <button type="button" className="btn main" aria-disabled={Boolean(why) || undefined} onClick={send}>
          Send
        </button>
      </div>
    </Dialog>
  );
}
