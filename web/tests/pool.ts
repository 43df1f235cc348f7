import { execFileSync } from "node:child_process";
import type { Browser, Page } from "playwright-core";
import { open } from "./browser.ts";

/** A pool of three real hosts with VMs. `cargo xtask web --journeys` creates it and sets the environment. */
const env = (name: string): string => process.env[name] ?? "";
/** URL of `poolctl web`. Its key works once, so all journeys share a page. */
export const ADDRESS = env("POOL_ADDRESS");
/** The administrator's password. */
export const PASSWORD = env("POOL_PASSWORD");
/** PID of `poolctl web`, which one journey stops temporarily. */
export const PROXY = Number(env("POOL_PROXY"));

export interface Server {
  name: string;
  /** URL of the host's own console. */
  url: string;
}
export const HOSTS: readonly Server[] = JSON.parse(env("POOL_HOSTS") || "[]");

/** A generous timeout, because three hosts and their guests share one machine. */
const TIMEOUT_MS = 50_000;

export async function openPool(browser: Browser): Promise<{ page: Page; errors: string[] }> {
  const opened = await open(browser);
  opened.page.context().setDefaultTimeout(TIMEOUT_MS);
  opened.page.setDefaultTimeout(TIMEOUT_MS);
  await opened.page.goto(ADDRESS);
  return opened;
}

export const poolctl = (...words: string[]): string =>
  execFileSync(env("POOL_POOLCTL"), ["--config", env("POOL_CONFIG"), ...words], {
    encoding: "utf8",
    stdio: "pipe",
  });

export const goTo = (page: Page, path: string) => page.goto(new URL(path, ADDRESS).href);

/** Opens a host's console directly, without a client certificate. */
export async function openHost(browser: Browser, url: string): Promise<Page> {
  // The host's certificate is self-signed.
  const { page } = await open(browser, { ignoreHTTPSErrors: true });
  page.setDefaultTimeout(TIMEOUT_MS);
  await page.goto(url);
  return page;
}

export async function logIn(page: Page, password: string = PASSWORD, user = "admin"): Promise<void> {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}
