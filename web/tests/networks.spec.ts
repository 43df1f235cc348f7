import type { Browser } from "playwright-core";
import { afterAll, beforeAll, type TestContext, test } from "vitest";
import { launch, visit } from "./browser.ts";

/** Journeys for private networks, NICs, the firewall and containers, with the in-memory pool. */

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

async function at(context: TestContext, path: string) {
  const { page, errors, expect } = await visit(browser, context, path);
  context.onTestFinished(() => expect(errors).toEqual([]));
  const dialog = page.getByRole("dialog");
  return {
    page,
    expect,
    field: (label: string) => page.getByLabel(label, { exact: true }),
    /** Presses the last button of this name. */
    press: (name: string) => page.getByRole("button", { name, exact: true }).last().click(),
    follow: (name: string) => page.getByRole("link", { name, exact: true }).click(),
    sees: (text: string) => page.getByText(text).first().waitFor(),
    submit: async () => {
      await dialog.locator("[type=submit]").click();
      await dialog.waitFor({ state: "detached" });
    },
  };
}

test("private networks are converted and created, and forward ports", async context => {
  const { page, field, press, sees, submit } = await at(context, "/networks?pool=private");
  await press("Edit");
  await field("Type").selectOption("private");
  await field("Encryption").selectOption("plain");
  await submit();
  await sees("private, not encrypted, 10.7.0.0/24");

  await press("Create network");
  await page.getByText("spans all hosts").click();
  await field("Exit").selectOption("lan");
  await field("Router's address").fill("10.20.0.9");
  await field("Preferred router host").selectOption("h2");
  await field("IPv6 for guests").selectOption("routed");
  await field("IPv6 prefix").fill("2001:db8::/64");
  await submit();
  await sees("Router running on h2, prefers h2, exit through lan, outside address 10.20.0.9");
  await sees("IPv6 prefix 2001:db8::/64");

  await press("Remove");
  await submit();
  await page.getByText("tcp/443").waitFor({ state: "detached" });
  await page.getByText("Add forward").first().click();
  await field("Outside port or range").fill("80");
  await field("VM").selectOption("ingress");
  await field("Guest port").fill("8080");
  await submit();
  await page.getByRole("row", { name: "tcp/80 10.20.0.250 ingress 8080" }).waitFor();
});

test("a limited role keeps an admin's NIC options, and creates only private networks", async context => {
  const { page, expect, field, press, follow, sees, submit } = await at(
    context,
    "/vms/ingress/network?pool=limited",
  );
  await sees("allow=dhcp-server");
  await sees("10.8.0.7:40112");
  await press("Edit NIC");
  expect(await field("Allow router").isDisabled()).toBe(true);
  await field("Network").selectOption("lan");
  expect(await field("Port forwards").inputValue()).toBe("");
  await field("Network").selectOption("back");
  await field("Fixed address").fill("10.8.0.11");
  await field("Rate limit").fill("10MiB");
  await submit();
  await sees("fixed, 10.8.0.11");
  expect(await page.locator(".facts").innerText()).toMatch(/tcp\/443:8443.*10 MiB\/s.*router/s);
  await follow("Networks");
  await press("Create network");
  await sees("net create lab --private");
  expect(await page.getByRole("radio").count()).toBe(1);
});

test("a rule set is created, changed, attached and explained, and another deleted", async context => {
  const { page, field, press, follow, sees, submit } = await at(context, "/vms/ingress/network?pool=private");
  await follow("Firewall");
  await press("Create rule set");
  await field("Name").fill("ssh");
  await field("Inbound rules").fill("<b>22</b>");
  await press("Create");
  await sees("<b>22</b> is not a service");
  await field("Inbound rules").fill("icmp");
  await submit();
  await page.getByRole("row", { name: "ssh" }).getByText("Edit").click();
  await field("Inbound rules").fill("icmp\ntcp/22");
  await submit();
  await page.goBack();
  await press("Select rule sets");
  await field("ssh").check();
  await field("web").uncheck();
  await submit();
  await follow("ssh");
  await page.getByRole("row", { name: "web" }).getByText("Delete").click();
  await page.getByLabel("to confirm").fill("web");
  await submit();
  await page.getByText("tcp/8443").waitFor({ state: "detached" });
  await press("Explain a connection");
  await field("From").fill("wiki");
  await field("To").fill("ingress");
  await press("Explain");
  await sees("Refused");
  await field("Service").fill("tcp/22");
  await page.getByText("Refused").waitFor({ state: "detached" });
  await press("Explain");
  await sees("ssh allows tcp/22");
});

test("containers show disk usage, publish ports, and have audited commands", async context => {
  const { page, field, press, follow, sees } = await at(context, "/vms/ingress?pool=private");
  await sees("/ 35 %, /data 90 %");
  await page.getByRole("link", { name: /^VMs/ }).click();
  await press("Create container");
  await field("Network").selectOption("back");
  await field("Published ports").fill("8080:80 53:53/udp");
  await sees("--net back -p 8080:80 -p 53:53/udp");
  await field("Network").selectOption("lan");
  await page.getByText("-p 8080:80").waitFor({ state: "detached" });
  await follow("Activity");
  await press("Audit log");
  await sees("sh -c 'echo `id` <b>'");
});

test("a registry's login is shared only on request", async context => {
  const { page, field, press, submit } = await at(context, "/settings/containers?pool=private");
  await press("Add registry");
  await field("Host").fill("registry.invalid");
  await submit();
  await page.getByRole("row", { name: "HTTPS none" }).waitFor();
  await press("Share");
  await field("Shared with limited roles").fill("team=shop,env=test");
  await submit();
  await page.getByRole("cell", { name: "team=shop,env=test" }).waitFor();
});
