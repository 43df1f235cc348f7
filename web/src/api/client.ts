import type { DescService } from "@bufbuild/protobuf";
import { type Client, createClient, type Interceptor, type Transport } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import { BINDING, binding } from "./binding.ts";

const bind: Interceptor = next => request => {
  request.header.set(BINDING, binding());
  return next(request);
};

/** Speaks to the host that the page came from; the session is in a cookie that no script can read. */
let transport: Transport | undefined;
const clients = new Map<string, unknown>();

/** Another way to a pool, such as one in memory. Before the first call. */
export function use(other: Transport): void {
  transport = other;
  clients.clear();
}

export function client<Service extends DescService>(service: Service): Client<Service> {
  let found = clients.get(service.typeName);
  if (!found) {
    transport ??= createGrpcWebTransport({ baseUrl: location.origin, interceptors: [bind] });
    found = createClient(service, transport);
    clients.set(service.typeName, found);
  }
  return found as Client<Service>;
}
