import {
  create,
  type DescMessage,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { client, connection } from "./client.ts";
import { type Fault, refusalOf } from "./errors.ts";
import { type Consequence, DryRunService } from "./gen/pool/v1/dry_run_pb.ts";
import { type Typed, typed } from "./model.ts";

/** A dialog stops waiting for its dry run after this time, so that a slow host cannot block an action. */
const DRY_RUN_MS_MAX = 15_000;

/** One request, which a dialog first tries in a dry run and then sends. */
export interface Call<Response = unknown> {
  /** Such as "VmService/Delete". */
  method: string;
  encode: () => Uint8Array;
  send: (meta: { requestId: string }) => Promise<Response>;
}

export const callOf = <Input extends DescMessage, Output extends DescMessage>(
  method: DescMethodUnary<Input, Output>,
  request: MessageInitShape<Input>,
): Call<Typed<MessageShape<Output>>> => ({
  method: `${method.parent.name}/${method.name}`,
  encode: () => toBinary(method.input, create(method.input, request)),
  send: async meta =>
    typed((await connection().unary(method, undefined, undefined, undefined, { ...request, meta })).message),
});

/** The calls of a change, with one list for each object. */
export type Trial = readonly (readonly Call[])[];

export interface Outcome {
  /** The gravest first. */
  consequences: readonly Consequence[];
  /** The first refusal for each object that has one. */
  refusals: readonly Fault[];
}

/** Has the pool try the calls on a copy of its state. */
export async function dryRun(trial: Trial, signal?: AbortSignal): Promise<Outcome> {
  const calls = trial.flat().map(({ method, encode }) => ({ method, request: encode() }));
  const objectOfCall = trial.flatMap((own, object) => own.map(() => object));
  const answer = await client(DryRunService).run({ calls }, { signal, timeoutMs: DRY_RUN_MS_MAX });
  const byObject = Map.groupBy(answer.refusals, refusal => objectOfCall[refusal.call]);
  return {
    consequences: answer.consequences,
    refusals: [...byObject.values()].flatMap(([first]) => (first ? refusalOf(first) : [])),
  };
}
