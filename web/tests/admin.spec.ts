import { createPrivateKey } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Browser } from "playwright-core";
import decodeQR from "qr/decode.js";
import { afterAll, beforeAll, type TestContext, test } from "vitest";
import { launch, visit } from "./browser.ts";

/** Journeys for users, tokens, certificates, templates, groups and networks. */

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

const at = (context: TestContext, path: string) => visit(browser, context, path);

test("an admin adds a user, whose key only the browser knows, and a token", async context => {
  const { page, errors, expect } = await at(context, "/settings/users?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Add user" }).click();
  await dialog.getByLabel("Name").fill("bob");
  await dialog.getByLabel("Role").selectOption("viewer");
  await dialog.getByLabel("Save a key file").check();
  await dialog.getByText("poolctl user create bob --role viewer --out bob.toml").waitFor();
  const begun = page.waitForEvent("download");
  await dialog.getByRole("button", { name: "Add" }).click();
  const download = await begun;
  expect(download.suggestedFilename()).toBe("bob.toml");
  const text = readFileSync(await download.path(), "utf8");
  const key = JSON.parse(/^key_pem = (.*)$/m.exec(text)?.[1] ?? "null");
  expect(createPrivateKey(key).asymmetricKeyDetails?.namedCurve).toBe("prime256v1");

  const bob = page.getByRole("table", { name: "Users" }).getByRole("row").filter({ hasText: "bob" });
  await bob.getByRole("button", { name: "Set password" }).click();
  await dialog.getByLabel("New password", { exact: true }).fill("correct horse");
  await dialog.getByLabel("Confirm password").fill("correct horse");
  await dialog.getByRole("button", { name: "Save" }).click();
  await bob.getByRole("button", { name: "Change password" }).click();
  await dialog.getByLabel("Remove the password").check();
  await dialog.getByText("poolctl user password bob --remove").waitFor();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await bob.getByRole("button", { name: "Set password" }).waitFor();
  await bob.getByRole("button", { name: "Change role" }).click();
  await dialog.getByLabel("Role").selectOption("operator");
  await dialog.getByLabel("Limit to labels").fill("team=web");
  await dialog.getByRole("button", { name: "Change role" }).click();
  await bob.filter({ hasText: "operator" }).getByText("team=web").waitFor();

  await page.getByRole("button", { name: "Create token" }).click();
  await dialog.getByLabel("User").selectOption("bob");
  await dialog.getByLabel("Valid for").fill("soon");
  await dialog.getByText("Enter a duration, such as 30d").waitFor();
  await dialog.getByLabel("Valid for").fill("12h");
  await dialog.getByText("poolctl user token create bob --role viewer --ttl 12h").waitFor();
  await dialog.getByRole("button", { name: "Create" }).click();
  await dialog.getByText("pooltoken-4f1c").waitFor();
  await dialog.getByRole("button", { name: "Copy" }).waitFor();
  await dialog.getByRole("button", { name: "Close" }).click();
  await page.getByRole("table", { name: "Access tokens" }).getByRole("row", { name: "bob viewer" }).waitFor();

  await bob.getByRole("button", { name: "Delete" }).click();
  await dialog.getByRole("textbox").fill("bob");
  await dialog.getByRole("button", { name: "Delete" }).click();
  await bob.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("the certificate authority is replaced step by step", async context => {
  const { page, errors, expect } = await at(context, "/settings?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("link", { name: "Certificates" }).click();
  const finish = page.getByRole("button", { name: "Finish rotation" });
  expect(await finish.getAttribute("title")).toBe("Rotate the CA first");
  await page.getByText("ann and ops").waitFor();
  await page.getByRole("button", { name: "Rotate CA" }).click();
  await dialog.getByText("poolctl pool ca rotate").waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Rotate CA" }).click();
  await page.getByText("All hosts have a new certificate.").waitFor();
  await finish.click();
  await dialog.getByText("Users who have not renewed").waitFor();
  await dialog.getByRole("textbox").fill("lab");
  await dialog.getByRole("button", { name: "Finish rotation" }).click();
  await dialog.waitFor({ state: "detached" });
  await page.getByText("All hosts have a new certificate.").waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a template is created from a VM, another is updated, and a kernel is deleted", async context => {
  const { page, errors, expect } = await at(context, "/vms/kiosk?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Create template" }).click();
  await dialog.getByLabel("Template name").fill("golden");
  await dialog.getByText("poolctl template create golden --from-vm kiosk").waitFor();
  await dialog.getByRole("button", { name: "Create template" }).click();
  await page.getByRole("heading", { name: "golden" }).waitFor();
  // Only the downloaded template has update buttons.
  await page.getByRole("button", { name: "Check for update" }).click();
  await page.getByText("The template is up to date.").waitFor();
  await page.getByRole("button", { name: "Disable weekly updates" }).click();
  await page.getByRole("button", { name: "Enable weekly updates" }).waitFor();

  await page.getByRole("link", { name: "ISOs" }).click();
  const kernels = page.getByRole("listitem").filter({ hasText: "vmlinux" });
  await kernels.getByText("14 MiB on 2 hosts").waitFor();
  await kernels.getByRole("button", { name: "Delete" }).click();
  await dialog.getByText("poolctl image delete vmlinux-6.12").waitFor({ state: "attached" });
  await dialog.getByRole("textbox").fill("vmlinux-6.12");
  await dialog.getByRole("button", { name: "Delete" }).click();
  await kernels.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a group gets another VM, and a network is renamed", async context => {
  const { page, errors, expect } = await at(context, "/settings/placement?pool=healthy");
  const dialog = page.getByRole("dialog");
  const rule = page.getByRole("listitem").filter({ hasText: "ldap-1 and ldap-2" });
  await rule.getByRole("button", { name: "Edit" }).click();
  await dialog.getByLabel("Search VMs").fill("dns");
  await dialog.getByLabel("dns-1").check();
  await dialog.getByText("poolctl group set ldap --vm ldap-1 --vm ldap-2 --vm dns-1").waitFor();
  await dialog.getByLabel("Rule").selectOption("together");
  await dialog.getByLabel("Preferred only").check();
  await dialog.getByText("poolctl group set ldap --rule together --strength should --vm ldap-1").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await page.getByText("Affinity (same host), preferred: ldap-1, ldap-2 and dns-1").waitFor();

  await page.getByRole("link", { name: "Networks" }).click();
  await page.getByRole("heading", { name: "Networks", exact: true }).waitFor();
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await dialog.getByLabel("Name", { exact: true }).fill("office");
  await dialog.getByLabel("DNS servers").fill("9.9.9.9 1.1.1.1");
  await dialog.getByText("poolctl net set lan --name office --dns 9.9.9.9 --dns 1.1.1.1").waitFor();
  await dialog.getByLabel("Type").selectOption("vlan");
  await dialog.getByText("Enter an interface that exists on every host, such as eth1").waitFor();
  await dialog.getByLabel("Uplink").fill("eth1");
  await dialog.getByLabel("VLAN").fill("7");
  await dialog.getByLabel("IPv6 for guests").selectOption("off");
  await dialog.getByText("--uplink eth1 --vlan 7").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await page.getByRole("heading", { name: "office" }).waitFor();
  await page.getByText("VLAN 7 on eth1").waitFor();
  await page.getByRole("button", { name: "Edit" }).click();
  expect(await dialog.getByLabel("DNS servers").inputValue()).toBe("9.9.9.9 1.1.1.1");
  expect(errors).toEqual([]);
});

test("the QR code of the second factor contains the key that is shown", async context => {
  const { page, expect } = await at(context, "/settings/account");
  await page.getByRole("button", { name: "Enable two-factor" }).click();
  const { width, pixels } = await page.getByAltText("QR code").evaluate(async (image: HTMLImageElement) => {
    await image.decode();
    const { width } = image;
    const canvas = new OffscreenCanvas(width, width).getContext("2d");
    canvas?.drawImage(image, 0, 0);
    return { width, pixels: new Uint8Array(canvas?.getImageData(0, 0, width, width).data ?? []) };
  });
  const key = (await page.locator("dialog code").innerText()).replaceAll(" ", "");
  expect(decodeQR({ width, height: width, data: pixels })).toBe(
    `otpauth://totp/lab%3Aann?secret=${key}&issuer=lab`,
  );
});

test("an alert is silenced, and a channel is added and tested", async context => {
  const { page, errors, expect } = await at(context, "/alerts");
  const dialog = page.getByRole("dialog");
  await page.getByRole("row", { name: "host-lost" }).getByRole("button", { name: "Silence" }).click();
  await dialog.getByRole("button", { name: "Silence" }).click();
  await page
    .getByRole("table", { name: "Silences" })
    .getByRole("row", { name: "host-lost host h4" })
    .waitFor();
  await page.getByRole("button", { name: "Add channel" }).click();
  await dialog.getByLabel("Name").fill("chat");
  await dialog.getByLabel("Type").selectOption("slack");
  await dialog.getByLabel("URL").fill("https://chat.example.org/secret");
  expect(await dialog.locator(".cmd").innerText()).not.toContain("secret");
  await dialog.getByRole("button", { name: "Add" }).click();
  const chat = page.getByRole("listitem").filter({ hasText: "Slack" });
  await chat.getByRole("button", { name: "Send test" }).click();
  await chat.getByText("The test message was accepted.").waitFor();
  expect(errors).toEqual([]);
});
