import { expect, test } from "vitest";
import { sendBy } from "../../api/upload.ts";
import { importFile, nameOfFile } from "./image.ts";

test("a cancelled upload is deleted, and an interrupted upload is kept", async () => {
  const removed: string[] = [];
  const remove = async (path: string) => {
    removed.push(path);
    return 204;
  };
  const go = (stop: AbortController) =>
    importFile(
      { kind: "volume", name: "data", user: "" },
      new File(["image"], "disk.raw"),
      "ann",
      { requestId: "web-1" },
      () => undefined,
      stop.signal,
    );
  sendBy(async () => ({ status: 507, offset: undefined, text: "" }), remove);
  await expect(go(new AbortController())).rejects.toThrow("507");
  expect(removed).toEqual([]);

  const stop = new AbortController();
  const stopped = async () => {
    stop.abort();
    return { status: 0, offset: undefined, text: "" };
  };
  sendBy(stopped, remove);
  await expect(go(stop)).rejects.toThrow();
  expect(removed).toEqual([expect.stringMatching(/^\/upload\/[0-9a-f]{32}$/)]);
});

test("a file or URL gives a valid default name", () => {
  expect(nameOfFile("Win11_24H2 (1).ISO")).toBe("win11-24h2-1");
  expect(nameOfFile("https://example.org/debian-12.5.raw.xz?from=a/b")).toBe("debian-12-5");
  expect(nameOfFile(`${"a".repeat(62)}_b.iso`)).toBe("a".repeat(62));
});
