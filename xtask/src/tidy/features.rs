//! Keeps gates for releases that can no longer run out of the code. At each release `OLDEST` rises, and this check then
//! names the features to remove.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const FEATURES: &str = "common/types/src/feature.rs";

pub fn check(sources: &BTreeMap<PathBuf, String>, wrong: &mut Vec<String>) {
    let table = sources.get(Path::new(FEATURES)).map_or("", String::as_str);
    let Some(oldest) = table.split_once("pub const OLDEST: u32 = ").and_then(|(_, rest)| number(rest)) else {
        return wrong.push(format!("{FEATURES}: the constant OLDEST is missing"));
    };
    for (path, text) in sources.iter().filter(|(path, _)| !path.to_string_lossy().contains("test")) {
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let marks: &[&str] =
            if path == Path::new(FEATURES) { &["=> "] } else { &["feature_level < ", "feature_level >= "] };
        for (index, line) in product.lines().enumerate() {
            let mut levels = marks.iter().filter_map(|mark| number(line.split_once(mark)?.1));
            if let Some(level) = levels.find(|level| *level <= oldest) {
                wrong.push(format!(
                    "{}:{}: every running pool has feature level {level}; remove the gate, or make it an `OldRule` in poold/state/src/replay",
                    path.display(), index + 1
                ));
            }
        }
    }
}

fn number(text: &str) -> Option<u32> {
    text.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_at_or_below_the_oldest_running_level_is_named() {
        let table = "pub const OLDEST: u32 = 7;\nSelf::Old => 7,\nSelf::New => 8,\n";
        let gates = "if pool.feature_level >= 8 {}\nif pool.feature_level < 6 {}\n";
        let sources =
            [(FEATURES, table), ("poolctl/src/a.rs", gates)].map(|(path, text)| (path.into(), text.into()));
        let mut wrong = Vec::new();
        check(&sources.into(), &mut wrong);
        let places: Vec<_> = wrong.iter().filter_map(|it| Some(it.split_once(": ")?.0)).collect();
        assert_eq!(places, ["common/types/src/feature.rs:2", "poolctl/src/a.rs:2"]);
    }
}
