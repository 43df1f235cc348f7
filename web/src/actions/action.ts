import type { Call } from "../api/call.ts";
import type { Role } from "../live/session.ts";

/** Metadata that is sent with every mutating call; see `RequestId`. */
export interface Meta {
  requestId: string;
}

/** The result of starting an action. */
export interface ActionResult {
  /** ID of the task that the console follows until it ends. */
  task?: bigint;
  /** Path of the page to open next. */
  path?: string;
}

export interface Confirmation {
  /** The dialog's question, which names the object. */
  title: string;
  /** Fixed explanations, one per paragraph. The dry run lists what happens to each object. */
  effects: readonly string[];
  /** Text that the user must type to confirm an irreversible action. */
  typed?: string;
}

/** An alternative variant of an action, offered as a checkbox in its dialog. */
export interface Alternative<Variant, Target = never> {
  /** Offers the alternative only after a refusal with this reason code. If unset, it is always offered. */
  reason?: string;
  /** Offers the alternative only for targets where this returns true. */
  when?: (target: Target) => boolean;
  /** Label of the checkbox. */
  label: string;
  /** The action that runs when the checkbox is checked. */
  by: Variant;
}

/** A user action on an object: its API call, its preconditions and its equivalent command. */
export interface Action<Target> {
  /** Button label, such as "Stop". */
  name: string;
  /** RPC name as in the server's access table, such as "VmService/Stop". */
  call: string;
  role: Role;
  /** True if the action can destroy data. */
  isDestructive?: boolean;
  /** Returns the reason why the action is unavailable, or "" if it is available. */
  disabledReason: (target: Target) => string;
  /** Builds the confirmation dialog. If unset, the action runs without confirmation. */
  confirm?: (target: Target) => Confirmation;
  /** Only for actions that have a confirmation dialog. */
  alternative?: Alternative<Action<Target>, Target>;
  /** The calls that the dialog tries in a dry run. Unset if the pool cannot try them. */
  calls?: (target: Target) => Call[];
  run: (target: Target, meta: Meta) => Promise<ActionResult>;
  /** The `poolctl` arguments, without secrets. */
  command: (target: Target) => string[];
  /** The commands that precede `command`, for an action with several steps. */
  commandsBefore?: (target: Target) => string[][];
}

export const commandsOf = <Target>(action: Action<Target>, target: Target): string[][] => [
  ...(action.commandsBefore?.(target) ?? []),
  action.command(target),
];

/** Derives both the dry run and the real run of an action from its only call. */
export const calling = <Target, Response>(
  call: (target: Target) => Call<Response>,
  resultOf: (response: Response) => ActionResult = () => ({}),
): Required<Pick<Action<Target>, "calls" | "run">> => ({
  calls: target => [call(target)],
  run: async (target, meta) => resultOf(await call(target).send(meta)),
});

/** Like `calling`, for a prompt. */
export const callingWith = <Target>(
  call: (target: Target, answer: string) => Call,
): Required<Pick<Prompt<Target>, "calls" | "run">> => ({
  calls: (target, answer) => [call(target, answer)],
  run: (target, answer, meta) => send(call(target, answer), meta),
});

/** Sends a call whose response is not needed. */
export async function send(call: Call, meta: Meta): Promise<ActionResult> {
  await call.send(meta);
  return {};
}

export const begun = (task: { id: bigint }): ActionResult => ({ task: task.id });

/** Wraps an action so that `then` runs after the server has accepted the call. */
export const andThen = <Target>(
  action: Action<Target>,
  then: (result: ActionResult) => void,
): Action<Target> => ({
  ...action,
  run: async (target, meta) => {
    const result = await action.run(target, meta);
    then(result);
    return result;
  },
});

/** An action that prompts the user for one value. */
export interface Prompt<Target> extends Pick<Action<Target>, "name" | "call" | "role" | "disabledReason"> {
  /** Dialog title, which names the object. */
  title: (target: Target) => string;
  /** Label of the input field. */
  label: string;
  /** Describes the action's effect. */
  effect: string | ((target: Target) => string);
  /** Initial value of the input field. */
  first: (target: Target) => string;
  /** Returns a validation error, or "" to leave validation to the server. */
  fieldError?: (answer: string, target: Target) => string;
  /** Reason shown on the disabled button when there are no options. */
  nothing?: string;
  alternative?: Alternative<Prompt<Target>, Target>;
  calls?: (target: Target, answer: string) => Call[];
  run: (target: Target, answer: string, meta: Meta) => Promise<ActionResult>;
  command: (target: Target, answer: string) => string[];
}

/** An action on the selected rows of a list that prompts for one value. */
export interface BulkPrompt<Target>
  extends Pick<Prompt<Target>, "name" | "call" | "role" | "disabledReason" | "label" | "run" | "command"> {
  effect: string;
  first?: () => string;
  fieldError?: (answer: string) => string;
}

/** Derives the request ID of one call of an action that makes several. */
export const step = ({ requestId }: Meta, name: string): Meta => ({ requestId: `${requestId}-${name}` });
