import { expect, test } from "vitest";
import { FIRST, requestOf } from "./install.ts";
import { pcOf } from "./pcSettings.ts";

test("an empty field clears a VM's setting, but selects the default for a new VM", () => {
  expect(pcOf({ serialNumber: "", nicNames: "", updateKeys: "off" })).toEqual({
    serialNumber: "",
    nicNames: "",
    updateKeys: false,
  });
  expect(requestOf(FIRST).spec.pc).toEqual({ os: "linux", timezone: "", cdroms: [] });
});
