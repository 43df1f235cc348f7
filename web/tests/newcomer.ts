import type { Locator, Page } from "playwright-core";

/** Simulates a new user who finds controls only by their visible text, and counts the clicks. */
export class Newcomer {
  clicks = 0;
  readonly #page: Page;

  constructor(page: Page) {
    this.#page = page;
  }

  /** Creates a VM from any page, and waits until the VM runs. */
  async create(name: string): Promise<void> {
    await this.#click(this.#labelled("Create VM"));
    await this.#page.getByLabel("Name").and(this.#page.locator(":focus")).waitFor();
    await this.#page.keyboard.type(name);
    await this.#click(this.#labelled("Create"));
    await this.#page.getByRole("heading", { name, exact: true }).waitFor();
    await this.#page.getByText(/Running on/).waitFor();
  }

  /** Migrates a VM from its page, and waits until the migration ends. */
  async migrate(name: string): Promise<void> {
    await this.#click(this.#labelled("Migrate"));
    await this.#click(this.#labelled("Migrate", this.#page.getByRole("dialog")));
    await this.#page.getByRole("heading", { name: new RegExp(`^${name} migrated to `) }).waitFor();
    await this.#page.getByText(/Memory (sample )?verified/).waitFor();
  }

  /** Gives a VM a new disk from the VM list, and waits until its page shows the disk. */
  async addDisk(name: string, size: string): Promise<void> {
    const dialog = this.#page.getByRole("dialog");
    await this.#click(this.#labelled(name));
    await this.#click(this.#labelled("Add disk"));
    await dialog.getByLabel("Size").and(this.#page.locator(":focus")).pressSequentially(size);
    await this.#click(this.#labelled("Add disk", dialog));
    await this.#page.getByRole("listitem").getByText(size, { exact: true }).waitFor();
  }

  /** Reverts a running VM from its Snapshots tab, and waits until it runs again. */
  async revert(): Promise<void> {
    const dialog = this.#page.getByRole("dialog");
    await this.#click(this.#labelled("Revert"));
    await this.#click(this.#labelled("Revert", dialog));
    await dialog.waitFor({ state: "detached" });
    await this.#page.getByText(/^before-revert/).waitFor();
    await this.#page.getByText(/Running on/).waitFor();
  }

  /** Restores a VM's newest backup from the VM list, and waits until the restore ends. */
  async restore(name: string): Promise<void> {
    await this.#click(this.#labelled(".*\\d:\\d\\d", this.#page.getByRole("row").filter({ hasText: name })));
    await this.#click(this.#labelled("Restore"));
    await this.#page.getByRole("list", { name: "Consequences" }).waitFor();
    await this.#click(this.#labelled("Restore", this.#page.getByRole("dialog")));
    await this.#page.getByRole("heading", { name: `Restored ${name}` }).waitFor();
  }

  /** Finds out, from any page, why a volume is degraded, and returns the explanation. */
  async whyDegraded(): Promise<string> {
    await this.#click(this.#labelled("Pool"));
    await this.#click(this.#labelled("View details"));
    const why = this.#page.getByRole("region", { name: "Cause" });
    const volume = this.#page.locator("tbody a").first();
    // With several degraded volumes, the link leads to a list first.
    await why.or(volume).first().waitFor();
    if (!(await why.isVisible())) await this.#click(volume);
    await why.getByText("Action", { exact: true }).waitFor();
    return why.innerText();
  }

  /** Finds a link or button by its exact visible text. */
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
