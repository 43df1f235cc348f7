import type { Role } from "../live/session.ts";

/** Sent with every change; see `RequestId`. */
export interface Meta {
  requestId: string;
}

/** What a call has begun. */
export interface Begun {
  /** Its task, which is followed until it ends. */
  task?: bigint;
  /** The page that shows how it goes on. */
  path?: string;
}

export interface Confirmation {
  /** A question that names the object. */
  title: string;
  /** What will happen, in sentences. */
  effects: readonly string[];
  /** What has to be typed for what can't be undone. */
  typed?: string;
}

/** What the user may do instead, at once or in spite of a refusal. */
export interface Overrule<Deed, Target = never> {
  /** Of the refusal after which it is offered, as the pool names it. Without one it is always offered. */
  reason?: string;
  /** Limits the offer to the targets for which it makes a difference. */
  when?: (target: Target) => boolean;
  /** What the user chooses or accepts by it. */
  label: string;
  /** What is done then. */
  by: Deed;
}

/** Something that a user can do with an object: one call, when it makes sense, and the same for a command line. */
export interface Action<Target> {
  /** On its button, such as "Stop". */
  name: string;
  /** As the access table has it, such as "VmService/Stop". */
  call: string;
  role: Role;
  /** Something is lost by it. */
  isHarmful?: boolean;
  /** Why not now; empty: it is possible. */
  refuses: (target: Target) => string;
  /** Without it nothing is asked. */
  confirm?: (target: Target) => Confirmation;
  /** Only of one that asks first. */
  overrule?: Overrule<Action<Target>, Target>;
  run: (target: Target, meta: Meta) => Promise<Begun>;
  /** Words behind `poolctl`, without secrets. */
  command: (target: Target) => string[];
}

/** The same, and what the page does as soon as the call was taken. */
export const andThen = <Target>(action: Action<Target>, then: (begun: Begun) => void): Action<Target> => ({
  ...action,
  run: async (target, meta) => {
    const begun = await action.run(target, meta);
    then(begun);
    return begun;
  },
});

/** Something that needs a word of the user first. */
export interface Question<Target> extends Pick<Action<Target>, "name" | "call" | "role" | "refuses"> {
  /** Names the object. */
  title: (target: Target) => string;
  /** Of the field. */
  label: string;
  /** What will happen, in a sentence. */
  effect: string | ((target: Target) => string);
  /** What stands in the field at first. */
  first: (target: Target) => string;
  /** Why an answer can't be right; empty: the pool decides. */
  mistake?: (answer: string, target: Target) => string;
  /** Why there is nothing to choose from. */
  nothing?: string;
  overrule?: Overrule<Question<Target>>;
  run: (target: Target, answer: string, meta: Meta) => Promise<Begun>;
  command: (target: Target, answer: string) => string[];
}
