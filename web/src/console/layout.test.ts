import { expect, test } from "vitest";
import { LAYOUTS, translate } from "./layout.ts";

test("text follows the layout and its dead keys", () => {
  expect(translate("z?\n", "us", "linux")).toEqual([["KeyZ"], ["ShiftLeft", "Slash"], ["Enter"]]);
  expect(translate("z@^", "de", "linux")).toEqual([["KeyY"], ["AltRight", "KeyQ"], ["Backquote"], ["Space"]]);
  expect(translate("~", "fr", "windows")).toEqual([["AltRight", "Digit2"], ["Space"]]);
  expect(translate("Bär", "us", "linux")).toBe("ä");
});

test.each(Object.keys(LAYOUTS))("layout %s has all of printable ASCII", name => {
  const ascii = String.fromCharCode(...Array.from({ length: 95 }, (_, index) => 32 + index));
  expect(translate(ascii, name, "linux")).toBeInstanceOf(Array);
});
