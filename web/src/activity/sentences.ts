import type { Event } from "../api/gen/pool/v1/common_pb.ts";
import { objectOf, principalName, taskLabel } from "../display.ts";

/** Presents the event texts of `poold/state/src/apply` as sentences. An unknown text is shown after a colon. */

/** Reads as `${noun} ${name}${rest}`. */
export interface Sentence {
  noun: string;
  name: string;
  rest: string;
  /** The object that `name` links to, if it is not that of the event. */
  object?: string;
}

const REWRITES: readonly (readonly [RegExp, string])[] = [
  [/\bon 1 hosts\b/, "on 1 host"],
  [/^(placed on host \S+) at epoch \d+$/, "$1"],
  [/^runs at epoch \d+$/, "is running"],
  [/^has another password now/, "was given a new password"],
  [/^has no (password|second factor) any more/, "had the $1 removed"],
  [/^has a second factor now/, "was given a second factor"],
  [/^is (\w+) now by/, "was made $1 by"],
  [/^has ((?:host|VM) \S+) now by/, "was given $1 by"],
  [/^(stop|reboot|pause|resume|suspend) requested/, "was asked to $1"],
  [/^to (stop|reboot|pause|resume|be suspended) by/, "was asked to $1 by"],
  [/^changed (.+) (by \S+(?: \(.+\))?|by the system)$/, "was changed $2: $1"],
  [/^(created|imported), /, "$1 with "],
  [/^the pool was founded$/, "created"],
  [/^serves$/, "is in service"],
];
const ACTIVE =
  /^(is|was|has|had|can|runs|serves|renews|takes|holds|starts|shuts|joined|grew|started|stopped|resumed|finished|failed|lost a)\b/;
const PASSIVE =
  /^(not )?(created|deleted|added|removed|changed|renamed|placed|taken|requested|revoked|imported|restored|replaced|suspended|cancelled|confirmed|declared|made|moved|served|updated|found)\b/;
const OUTCOME = /^(done|failed|cancelled)\b/;
/** A failed task's outcome, with its object and its problem. */
const FAILURE = /^failed: ((?:vm|volume|host|disk|snapshot|template|backup \w+) \S+): (.*)/s;
const PRINCIPAL = /,? by (user-\S+|host-\d+)$/;
const PHASE = /^(queued|intent|prepared|copying|paused|committed)$/;
const START = /^(?:migrating )?(vm \S+) (?:is to move )?from host (\S+) to host ([\w.-]+)(.*)/;

function predicateOf(message: string, user = ""): string {
  const named = message.replace(PRINCIPAL, (_, principal: string) =>
    principal.startsWith("host-") ? " by the system" : ` by ${user || principalName(principal)}`,
  );
  const text = REWRITES.reduce((text, [from, to]) => text.replace(from, to), named).replace(
    /^done$/,
    "finished",
  );
  const link = ACTIVE.test(text) ? " " : PASSIVE.test(text) ? " was " : ": ";
  const isAttributed = !user || PRINCIPAL.test(message) || message.includes(` by ${user}`);
  const whole = isAttributed
    ? text
    : `${text}${link === " was " && !text.includes(":") ? "" : ", caused"} by ${user}`;
  return `${link}${whole}${/[.!?]$/.test(whole) ? "" : "."}`;
}

export function sentenceOf({
  object,
  message,
  user,
}: Pick<Event, "object" | "message"> & { user?: string }): Sentence {
  const { kind, name } = objectOf(object);
  if (kind === "task") {
    const { kind, name: outcome } = objectOf(message);
    const [, subject, problem = ""] = FAILURE.exec(outcome) ?? [];
    if (subject) {
      const name = subject.replace(/^vm /, "VM ");
      return {
        noun: `Task “${taskLabel({ kind })}” of`,
        name,
        object: subject,
        rest: predicateOf(`failed: ${problem}`),
      };
    }
    if (OUTCOME.test(outcome))
      return { noun: "Task", name: `“${taskLabel({ kind })}”`, rest: predicateOf(outcome) };
  }
  const noun = kind === "vm" ? "VM" : kind.charAt(0).toUpperCase() + kind.slice(1);
  const isPhase = kind === "migration" && PHASE.test(message);
  return { noun, name, rest: isPhase ? ` reached the phase “${message}”.` : predicateOf(message, user) };
}

/** Turns events, newest first, into rows. A migration takes one row, and a successful task that has another event none. */
export function summarize(events: readonly Event[]): (Sentence & { event: Event })[] {
  const hidden = new Set<Event>();
  const summaries = new Map<Event, Sentence>();
  for (const start of events.filter(event => event.kind === "migration.phase")) {
    const [, vm, source, target, why] = START.exec(start.message) ?? [];
    if (!vm) continue;
    const steps = events.filter(event => event.object === start.object);
    const end = steps.find(event => OUTCOME.test(event.message));
    const last = steps[0] ?? start;
    // A queued migration can get another target.
    const to =
      steps.map(step => /(?:target is now|is to move to) host (\S+)/.exec(step.message)?.[1]).find(Boolean) ??
      target;
    // A task's ID is the revision that created it.
    const isPart = ({ kind, object, message, revision }: Event) =>
      object === start.object ||
      (end && object === `task task-${start.revision}`) ||
      (end?.message === "done" &&
        object === vm &&
        revision > start.revision &&
        revision <= end.revision &&
        (kind === "vm.placed" || predicateOf(message) === " is running."));
    for (const event of events.filter(isPart)) hidden.add(event);
    const outcome = end ? predicateOf(end.message) : ` was requested${last === start ? why : ""}.`;
    summaries.set(last, {
      noun: "Migration of",
      name: `${objectOf(vm).name} from ${source} to ${to}`,
      rest: end && start.user ? `${outcome} Requested by ${start.user}.` : outcome,
    });
  }
  const reported = new Set(events.filter(event => event.kind !== "task.ended").map(event => event.revision));
  const isRedundant = ({ kind, message, revision }: Event) =>
    kind === "task.ended" && /^\S+ done$/.test(message) && reported.has(revision);
  return events
    .filter(event => summaries.has(event) || !(hidden.has(event) || isRedundant(event)))
    .map(event => ({ event, ...(summaries.get(event) ?? sentenceOf(event)) }));
}
