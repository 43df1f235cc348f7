import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, onTestFinished, test } from "vitest";
import * as Settings from "../../src/actions/admin/poolSettings.ts";
import { supportBundle } from "../../src/actions/admin/support.ts";
import * as Channel from "../../src/actions/monitoring/channel.ts";
import * as Silence from "../../src/actions/monitoring/silence.ts";
import { client } from "../../src/api/client.ts";
import { NotificationService, SilenceService } from "../../src/api/gen/pool/v1/notification_pb.ts";
import { counted, meta, ownAddress, pool, press, until } from "../operator.ts";
import { savedBy } from "./files.ts";

/** Serves HTTP until the end of the test, and resolves with the server's origin. */
async function serveHttp(listener: RequestListener): Promise<string> {
  const address = await ownAddress();
  const server = createServer(listener).listen(0, address);
  onTestFinished(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://${address}:${(server.address() as AddressInfo).port}`;
}

const channel = async () => (await client(NotificationService).list({})).channels[0];
const silence = async () => (await client(SilenceService).list({})).silences[0];

export function monitoring(): void {
  test("a silence is created and ended", async () => {
    const match = { alert: "host-lost", object: "host h2", comment: "new fan" };
    await counted(Silence.create)({ ...match, time: "2h" }, meta());
    expect(await silence()).toMatchObject(match);
    await press(Silence.remove, silence);
    await Silence.create({ ...match, object: "vm blgo", time: "2h" }, meta());
    expect((await silence())?.warning).toContain("blgo");
    await press(Silence.remove, silence);
    expect(await silence()).toBeUndefined();
  });

  test("a channel keeps its secrets when it is edited, delivers a test, and is deleted", async () => {
    const received: string[] = [];
    const url = await serveHttp((request, response) => {
      received.push(`${request.url} ${request.headers.authorization}`);
      response.end();
    });
    await counted(Channel.create)(
      { ...Channel.draftOf(), name: "ops", type: "json", url: `${url}/hook`, token: "secret" },
      meta(),
    );
    await counted(Channel.change)("ops", { severity: "critical" }, meta());
    // A second user's form, which was opened earlier, does not undo that.
    await Channel.change("ops", { token: "secret" }, meta());
    expect((await channel())?.spec?.severity).toBe("critical");
    await press(Channel.sendTest, channel);
    expect(received).toContain("/hook Bearer secret");
    await press(Channel.remove, channel);
    expect(await channel()).toBeUndefined();
  });

  test("automatic balancing is turned on and off", async () => {
    await Settings.set({ balanceInterval: "1h", balanceThreshold: "35" }, meta());
    await until(() => pool()?.balanceIntervalMs === 3_600_000n && pool()?.balanceThresholdPercent === 35);
    await Settings.set({ balanceInterval: "never" }, meta());
    await until(() => pool()?.balanceIntervalMs === 0n);
  });

  test("a support bundle has every part and every host's report", async () => {
    const file = await savedBy(() => counted(supportBundle).run(undefined, meta()));
    const bundle: Record<string, object> = JSON.parse(file.toString());
    expect(Object.values(bundle).filter(part => "error" in part)).toEqual([]);
    expect(Object.keys(bundle.reports ?? {}).sort()).toEqual(["h1", "h2", "h3"]);
  });
}
