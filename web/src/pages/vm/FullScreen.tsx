import type { RefObject } from "react";

async function toggleFullScreen(element: HTMLElement | null): Promise<void> {
  if (document.fullscreenElement) return document.exitFullscreen();
  await element?.requestFullscreen();
  // Where the browser supports it, Esc, Alt-Tab and the Windows key go to the guest too.
  void (navigator as { keyboard?: { lock: () => Promise<void> } }).keyboard?.lock().catch(() => undefined);
}

/** The button that shows a console in full screen, and leaves it again. */
export function FullScreen({
  frame,
  onChange,
}: {
  frame: RefObject<HTMLElement | null>;
  onChange: () => void;
}) {
  if (!document.fullscreenEnabled) return null;
  return (
    <button type="button" className="btn" onClick={() => void toggleFullScreen(frame.current).then(onChange)}>
      Full screen
    </button>
  );
}
