import type { DescService } from "@bufbuild/protobuf";
import { type Client, createClient, type Interceptor, type Transport } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import { BINDING, binding } from "./binding.ts";
import { withConfirmation } from "./confirmation.ts";
import type { Typed } from "./model.ts";

const bind: Interceptor = next => request => {
  request.header.set(BINDING, binding());
  return next(request);
};

/** Connects to the host that served the page. The session is in an HttpOnly cookie. */
let transport: Transport | undefined;
const clients = new Map<string, unknown>();

/** Replaces the transport, for example with the in-memory pool. Call this before the first request. */
export function use(other: Transport): void {
  transport = other;
  clients.clear();
}

type TypedResult<Result> =
  Result extends Promise<infer Value>
    ? Promise<Typed<Value>>
    : Result extends AsyncIterable<infer Value>
      ? AsyncIterable<Typed<Value>>
      : Result;

/** A client whose responses have the union types of `model.ts`. */
type TypedClient<Methods> = {
  [Name in keyof Methods]: Methods[Name] extends (...input: infer Input) => infer Result
    ? (...input: Input) => TypedResult<Result>
    : never;
};

export function connection(): Transport {
  transport ??= createGrpcWebTransport({ baseUrl: location.origin, interceptors: [bind] });
  return withConfirmation(transport);
}

export function client<Service extends DescService>(service: Service): TypedClient<Client<Service>> {
  let found = clients.get(service.typeName);
  if (!found) {
    found = createClient(service, connection());
    clients.set(service.typeName, found);
  }
  return found as TypedClient<Client<Service>>;
}
