import type { ReactNode } from "react";
import { useState } from "react";
import type { Role } from "../live/session.ts";
import { Button } from "./ActionButton.tsx";

interface Properties {
  name: string;
  call: string;
  needs: Role;
  /** Reason why the button is disabled; empty if it is enabled. */
  why?: string;
  /** Renders the dialog while it is open. */
  children: (close: () => void) => ReactNode;
}

/** A button that opens a dialog. */
export function DialogButton({ children, ...button }: Properties) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button {...button} onClick={() => setOpen(true)} />
      {isOpen && children(() => setOpen(false))}
    </>
  );
}
