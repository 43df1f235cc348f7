import type { Locator, Page } from "playwright-core";

/** Somebody who has never seen the console: finds everything by the words that stand on the page, and each click counts. */
export class Newcomer {
  clicks = 0;
  readonly #page: Page;

  constructor(page: Page) {
    this.#page = page;
  }

  /** From any page: a VM from an image, until it runs. */
  async create(name: string): Promise<void> {
    await this.#click(this.#labelled("Create VM"));
    await this.#click(this.#page.getByLabel("Name"));
    await this.#page.keyboard.type(name);
    await this.#click(this.#labelled("Create"));
    await this.#page.getByRole("heading", { name, exact: true }).waitFor();
    await this.#page.getByText("It runs on").waitFor();
  }

  /** From the page of a VM: to another host, watched to the end. */
  async move(name: string): Promise<void> {
    await this.#click(this.#labelled("Move"));
    await this.#click(this.#labelled("Move", this.#page.getByRole("dialog")));
    await this.#page.getByRole("heading", { name: new RegExp(`^${name} runs on `) }).waitFor();
    await this.#page.getByText(/Memory (sample )?verified/).waitFor();
  }

  /** From any page: why a volume has too few replicas, and what happens about it. */
  async whyDegraded(): Promise<string> {
    await this.#click(this.#labelled("Pool"));
    await this.#click(this.#labelled("See why"));
    const why = this.#page.getByRole("region", { name: "Why" });
    const volume = this.#page.locator("tbody a").first();
    // With several of them there is a list in between.
    await why.or(volume).first().waitFor();
    if (!(await why.isVisible())) await this.#click(volume);
    await why.getByText("To do").waitFor();
    return why.innerText();
  }

  /** What can be clicked, by all of its visible text. */
  #labelled(label: string, within: Page | Locator = this.#page): Locator {
    return within
      .locator("a, button")
      .filter({ hasText: new RegExp(`^${label}$`), visible: true })
      .first();
  }

  async #click(what: Locator): Promise<void> {
    await what.click();
    this.clicks += 1;
  }
}
