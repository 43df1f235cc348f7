import { useEffect } from "react";
import { useSearchParams } from "react-router";

/** Hides the rest of the page if the URL has `?window`, and returns whether it has. */
export function useOwnWindow(): boolean {
  const isOwn = useSearchParams()[0].has("window");
  useEffect(() => {
    document.body.classList.toggle("console-window", isOwn);
    return () => document.body.classList.remove("console-window");
  }, [isOwn]);
  return isOwn;
}

/** The button that opens the current tab in the window with this name. */
export const OpenWindow = ({ name, size }: { name: string; size: string }) => (
  <button type="button" className="btn" onClick={() => window.open("?window", name, size)}>
    Open in new window
  </button>
);
