//! Translates key names and text into scan codes. The guest applies its keyboard layout, so text needs the inverse.

use crate::failure::{Exit, Failure};
use proto::pc::GuestOs;
use serde::Deserialize;
use std::{collections::BTreeMap, sync::LazyLock};

/// Keys that are held down together, as XT scan codes. The top bit stands for the prefix 0xe0.
pub type Combination = Vec<u8>;

const SHIFT: u8 = 0x2a;
const ALTGR: u8 = 0xb8;
const SPACE: u8 = 0x39;
const ENTER: u8 = 0x1c;
const TAB: u8 = 0x0f;

#[rustfmt::skip]
const NAMED: &[(&str, u8)] = &[
    ("ctrl", 0x1d), ("alt", 0x38), ("shift", SHIFT), ("altgr", ALTGR), ("win", 0xdb), ("menu", 0xdd),
    ("enter", ENTER), ("space", SPACE), ("tab", TAB), ("esc", 0x01), ("backspace", 0x0e), ("del", 0xd3), ("insert", 0xd2),
    ("up", 0xc8), ("down", 0xd0), ("left", 0xcb), ("right", 0xcd), ("home", 0xc7), ("end", 0xcf), ("pgup", 0xc9), ("pgdn", 0xd1),
    ("capslock", 0x3a), ("numlock", 0x45), ("scrolllock", 0x46), ("sysrq", 0x54), ("pause", 0xc6),
    ("f1", 0x3b), ("f2", 0x3c), ("f3", 0x3d), ("f4", 0x3e), ("f5", 0x3f), ("f6", 0x40),
    ("f7", 0x41), ("f8", 0x42), ("f9", 0x43), ("f10", 0x44), ("f11", 0x57), ("f12", 0x58),
];

/// A keyboard layout. Each level lists the characters of the 48 printing keys, row by row, with a space for none.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layout {
    plain: String,
    shift: String,
    altgr: String,
    /// Characters on dead keys, which appear only when a space follows.
    dead: String,
    dead_on_windows: String,
}

static LAYOUTS: LazyLock<BTreeMap<&str, Layout>> = LazyLock::new(|| {
    let shared = include_str!("../../../../../../web/src/console/layouts.json");
    serde_json::from_str(shared).expect("the built-in layouts are valid")
});

pub fn layout_names() -> impl Iterator<Item = &'static str> {
    LAYOUTS.keys().copied()
}

impl Layout {
    fn keys_of(&self, character: char) -> Option<Combination> {
        let on_level = |(characters, modifier): (&String, Option<u8>)| {
            let codes =
                [0x29..=0x29, 0x02..=0x0d, 0x10..=0x1b, 0x1e..=0x28, 0x2b..=0x2b, 0x56..=0x56, 0x2c..=0x35];
            let (_, code) =
                characters.chars().zip(codes.into_iter().flatten()).find(|(it, _)| *it == character)?;
            Some(modifier.into_iter().chain([code]).collect())
        };
        match character {
            ' ' => Some(vec![SPACE]),
            '\n' => Some(vec![ENTER]),
            '\t' => Some(vec![TAB]),
            _ => [(&self.plain, None), (&self.shift, Some(SHIFT)), (&self.altgr, Some(ALTGR))]
                .into_iter()
                .find_map(on_level),
        }
    }

    /// Parses a combination such as `ctrl-alt-del`.
    fn combination(&self, text: &str) -> Option<Combination> {
        let key = |name: &str| match NAMED.iter().find(|(known, _)| *known == name) {
            Some((_, code)) => Some(vec![*code]),
            None => self.keys_of(if name == "minus" { '-' } else { name.parse().ok()? }),
        };
        Some(text.to_lowercase().split('-').map(key).collect::<Option<Vec<_>>>()?.concat())
    }
}

/// Returns the combinations that type `text` and then press `keys`. `name` is one of [`layout_names`].
///
/// # Errors
/// Fails if a key is unknown or the layout lacks a character.
pub fn translate(name: &str, os: GuestOs, text: &str, keys: &[String]) -> Result<Vec<Combination>, Failure> {
    let layout = &LAYOUTS[name];
    let dead = if os == GuestOs::Windows { &layout.dead_on_windows } else { &layout.dead };
    let mut all = Vec::new();
    for character in text.replace("\r\n", "\n").chars() {
        all.push(layout.keys_of(character).ok_or_else(|| {
            Failure::new(
                Exit::Usage,
                "BAD_TEXT",
                "--text",
                format!("layout {name} has no key for {character:?}"),
            )
            .with_remedy("choose the guest's keyboard layout with --layout")
        })?);
        all.extend(dead.contains(character).then(|| vec![SPACE]));
    }
    for key in keys {
        all.push(layout.combination(key).ok_or_else(|| {
            let names = NAMED.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
            Failure::new(Exit::Usage, "BAD_KEY", "", format!("{key:?} is not a key or a combination of keys"))
                .with_remedy(format!(
                    "use --text for text, or join characters and these names with `-`: minus, {names}"
                ))
        })?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_follows_the_layout_and_its_dead_keys() {
        let typed = |layout, os, text| translate(layout, os, text, &[]).unwrap().concat();
        assert_eq!(typed("us", GuestOs::Linux, "z@\r\n"), [0x2c, SHIFT, 0x03, ENTER]);
        assert_eq!(typed("de", GuestOs::Linux, "z@^"), [0x15, ALTGR, 0x10, 0x29, SPACE]);
        assert_eq!(typed("fr", GuestOs::Linux, "~"), [ALTGR, 0x03]);
        assert_eq!(typed("fr", GuestOs::Windows, "~"), [ALTGR, 0x03, SPACE]);
        assert_eq!(translate("us", GuestOs::Linux, "ä", &[]).unwrap_err().reason, "BAD_TEXT");
    }

    #[test]
    fn combinations_are_names_and_characters() {
        assert_eq!(LAYOUTS["us"].combination("Ctrl-Alt-Del").unwrap(), [0x1d, 0x38, 0xd3]);
        assert_eq!(LAYOUTS["fr"].combination("ctrl-a").unwrap(), [0x1d, 0x10]);
        for bad in ["", "ctrl-", "hello", "f13"] {
            assert_eq!(LAYOUTS["us"].combination(bad), None);
        }
    }
}
