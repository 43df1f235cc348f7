import { type ReactNode, useEffect, useId, useRef } from "react";

interface Properties {
  title: ReactNode;
  children: ReactNode;
  /** While true, Escape does nothing, because closing would cancel a transfer or hide its result. */
  isBusy?: boolean;
  onClose: () => void;
}

/** A modal dialog. The browser traps the focus, and restores it on close. */
export function Dialog({ title, children, isBusy = false, onClose }: Properties) {
  const element = useRef<HTMLDialogElement>(null);
  const heading = useId();
  useEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={element}
      aria-labelledby={heading}
      // Browsers close a dialog at the second Escape even if its `cancel` event is prevented.
      closedby={isBusy ? "none" : undefined}
      onCancel={event => {
        event.preventDefault();
        // React passes a nested dialog's event on to its parents, and a file field fires one too.
        if (!isBusy && event.target === event.currentTarget) onClose();
      }}
    >
      <h2 id={heading}>{title}</h2>
      {children}
    </dialog>
  );
}
