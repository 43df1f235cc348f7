/** Journeys of `pool.spec.ts` with login sessions. `admin` is the page of an administrator's password session. */

import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Code } from "@connectrpc/connect";
import type { Browser, Locator, Page } from "playwright-core";
import { expect, onTestFinished } from "vitest";
import { logIn, openHost, PASSWORD, poolctl } from "./pool.ts";

const MOCK_PROVIDER = new URL("../../tests/oidc/mock.mjs", import.meta.url).pathname;

const click = (parent: Page | Locator, name: string) =>
  parent.getByRole("button", { name, exact: true }).click();
const follow = (page: Page, name: string) => page.getByRole("navigation").getByRole("link", { name }).click();
const confirmation = (page: Page) => page.getByRole("dialog", { name: "Confirm your login" });

export async function confirmsByPassword(admin: Page): Promise<void> {
  await follow(admin, "Settings");
  await click(admin, "Download backup");
  const dialog = admin.getByRole("dialog", { name: "Download a backup" });
  await click(dialog, "Download backup");
  await click(confirmation(admin), "Cancel");
  await click(dialog, "Try again");
  await confirmation(admin).getByLabel("Your password").fill(PASSWORD);
  const begun = admin.waitForEvent("download");
  await click(confirmation(admin), "Confirm");
  expect(readFileSync(await (await begun).path()).length).toBeGreaterThan(0);
}

export async function servesALimitedUser(browser: Browser, admin: Page): Promise<void> {
  poolctl("vm", "label", "dns", "team=net");
  poolctl("firewall", "create", "everything", "--in", "any");
  poolctl("vm", "set", "web", "--firewall", "everything");
  await follow(admin, "Users and tokens");
  await click(admin, "Add user");
  const dialog = admin.getByRole("dialog");
  await dialog.getByLabel("Name").fill("carol");
  await dialog.getByLabel("Limit to labels").fill("team=net");
  for (const field of await dialog.getByLabel("Password").all()) await field.fill(PASSWORD);
  await click(dialog, "Add");
  await admin.getByRole("row", { name: "carol operator team=net" }).waitFor();

  const page = await openHost(browser, new URL("/vms", admin.url()).href);
  const refused: string[] = [];
  page.on("response", response => {
    if (Number(response.headers()["grpc-status"]) === Code.PermissionDenied) refused.push(response.url());
  });
  await logIn(page, PASSWORD, "carol");
  await page.getByRole("link", { name: "dns", exact: true }).waitFor();
  expect(await page.locator("tbody tr").count()).toBe(1);
  const heading = page.getByRole("heading", { level: 1 });
  for (const link of await page.locator(".side a:not(.pool)").all()) {
    const before = await heading.innerText();
    await link.click();
    await heading.filter({ hasNotText: new RegExp(`^${before}$`) }).waitFor();
  }
  await follow(page, "Firewall");
  const foreign = page.getByRole("row", { name: /everything.*1 VM that you cannot see/ });
  for (const name of ["Edit", "Delete"])
    await foreign.getByRole("button", { name, disabled: true }).waitFor();
  await follow(page, "Backups");
  await page.getByRole("list", { name: "Targets" }).getByRole("listitem").first().waitFor();
  expect(await page.getByText("The pool state is not backed up").count()).toBe(0);
  poolctl("vm", "set", "web", "--firewall", "none");
  poolctl("user", "role", "carol", "viewer", "--selector", "team=db");
  await page.locator(".side").getByText("carol (viewer)").waitFor();
  await page.locator(".side").getByText("team=db").waitFor();
  await follow(page, "Settings");
  await click(page, "Log out");
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  expect(refused).toEqual([]);
  await page.context().close();
}

export async function logsInAtAProvider(browser: Browser, admin: Page): Promise<void> {
  const provider = spawn(process.execPath, [MOCK_PROVIDER]);
  onTestFinished(() => void provider.kill());
  const lines = createInterface(provider.stdout)[Symbol.asyncIterator]();
  const { value: issuer } = await lines.next();
  if (issuer === undefined) throw new Error("the provider has exited");
  await follow(admin, "Single sign-on");
  await click(admin, "Configure");
  const dialog = admin.getByRole("dialog");
  await dialog.getByLabel("Issuer URL").fill(issuer);
  await dialog.getByLabel("Client ID").fill("pool");
  await dialog.getByLabel("Client secret").fill("secret");
  await dialog.getByLabel("Group", { exact: true }).fill("it");
  await dialog.getByLabel("Role").selectOption("admin");
  await click(dialog, "Save");
  await admin.getByRole("row", { name: "it admin" }).waitFor();
  // Another user adds a mapping while the form is open.
  await click(admin, "Configure");
  poolctl("oidc", "set", "--map", "it=admin", "--map", "audit=viewer");
  await dialog.getByLabel("Group", { exact: true }).first().fill("ops");
  await click(dialog, "Save");
  await admin.getByRole("row", { name: "ops admin" }).waitFor();
  await admin.getByRole("row", { name: "audit viewer" }).waitFor();

  const page = await openHost(browser, new URL("/hosts", admin.url()).href);
  // The mock has no login page. It signs the claims that it is given, and returns the callback's query string.
  await page.context().route(`${issuer}/login*`, async route => {
    const url = new URL(route.request().url());
    const claims = {
      sub: "1",
      preferred_username: "dave",
      groups: ["ops"],
      auth_time: Math.floor(Date.now() / 1000),
    };
    provider.stdin.write(`${JSON.stringify({ url, claims })}\n`);
    const location = `${url.searchParams.get("redirect_uri")}${(await lines.next()).value}`;
    await route.fulfill({ status: 302, headers: { location } });
  });
  await page.getByRole("button", { name: "Continue with" }).click();
  await page.getByRole("heading", { name: "Hosts", level: 1 }).waitFor();
  await click(page, "Add host");
  await click(confirmation(page), "Log in again");
  await page.getByText("poold join").waitFor();

  await click(admin, "Disable");
  await click(dialog, "Disable");
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  await page.context().close();
  await admin.locator(".side .pool").click();
}
