/** The part of noVNC's API that the console uses. The package has no type declarations. */
declare module "@novnc/novnc" {
  export default class RFB extends EventTarget {
    /** `channel` has the shape of a WebSocket. */
    constructor(target: HTMLElement, channel: object);
    scaleViewport: boolean;
    background: string;
    focus(options?: FocusOptions): void;
    /** `code` names a physical key, as in `KeyboardEvent.code`. */
    sendKey(keysym: number, code: string, isDown: boolean): void;
  }
}
