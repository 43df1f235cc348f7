import { writeFileSync } from "node:fs";
import type { Page } from "playwright-core";
import { inject, test } from "vitest";
import { launch, open } from "./browser.ts";
import { PAGES } from "./pages.ts";
import { ADDRESS } from "./pool.ts";

/** Directory for the manual's screenshots, set by `cargo xtask web --pictures`. */
const { PICTURES = "" } = process.env;

const SCREEN = { colorScheme: "light", viewport: { width: 1280, height: 720 } } as const;

async function save(page: Page, name: string): Promise<void> {
  await page.evaluate(() => document.fonts.ready);
  // Use CDP, because Playwright cannot write WebP.
  const session = await page.context().newCDPSession(page);
  const shot = await session.send("Page.captureScreenshot", { format: "webp", quality: 80 });
  writeFileSync(`${PICTURES}/${name}.webp`, Buffer.from(shot.data, "base64"));
}

test.runIf(PICTURES && !ADDRESS)("the pages are drawn for the manual", { timeout: 180_000 }, async () => {
  const browser = await launch();
  for (const { name, path, click, picture } of PAGES) {
    if (!picture) continue;
    const { page } = await open(browser, SCREEN);
    await page.goto(inject("fake") + path);
    if (click) await page.locator(click).click();
    await page.locator(picture).first().waitFor();
    await save(page, name);
    await page.context().close();
  }
  await browser.close();
});

test.runIf(PICTURES && ADDRESS)("a healthy, real pool is drawn for the README", async () => {
  const browser = await launch();
  const { page } = await open(browser, SCREEN);
  await page.goto(ADDRESS);
  // Hosts sample their CPU load every 5 s. Skip the samples that include the browser's start.
  await page.waitForTimeout(12_000);
  await page.getByText("would restart on the other hosts").waitFor();
  await page.getByText("Nothing needs your attention").waitFor();
  await save(page, "real-pool");
  await browser.close();
});
