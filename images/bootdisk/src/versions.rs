//! Version comparison for kernel and menu entry names, following RPM's rules as Fedora's menus do.

use std::cmp::Ordering;

/// Compares two version strings segment by segment. A segment is a run of digits or of letters; other characters only
/// separate segments. A numeric segment is newer than an alphabetic one, `~` marks a pre-release and `^` a
/// post-release.
pub fn compare(a: &str, b: &str) -> Ordering {
    let (mut a, mut b) = (a, b);
    loop {
        (a, b) = (a.trim_start_matches(is_separator), b.trim_start_matches(is_separator));
        for (mark, with, without_end) in
            [('~', Ordering::Less, Ordering::Less), ('^', Ordering::Less, Ordering::Greater)]
        {
            match (a.strip_prefix(mark), b.strip_prefix(mark)) {
                (Some(rest_a), Some(rest_b)) => return compare(rest_a, rest_b),
                (Some(_), None) => return if b.is_empty() { without_end } else { with },
                (None, Some(_)) => return if a.is_empty() { without_end.reverse() } else { with.reverse() },
                (None, None) => {}
            }
        }
        match (a.is_empty(), b.is_empty()) {
            (true, true) => return Ordering::Equal,
            (true, false) => return Ordering::Less,
            (false, true) => return Ordering::Greater,
            (false, false) => {}
        }
        let is_number = |text: &str| text.starts_with(|letter: char| letter.is_ascii_digit());
        let (part_a, rest_a) = part(a);
        let (part_b, rest_b) = part(b);
        let order = match (is_number(a), is_number(b)) {
            (true, true) => {
                let (part_a, part_b) = (part_a.trim_start_matches('0'), part_b.trim_start_matches('0'));
                part_a.len().cmp(&part_b.len()).then_with(|| part_a.cmp(part_b))
            }
            (false, false) => part_a.cmp(part_b),
            (is_number, _) => {
                if is_number {
                    Ordering::Greater
                } else {
                    Ordering::Less
                }
            }
        };
        if order != Ordering::Equal {
            return order;
        }
        (a, b) = (rest_a, rest_b);
    }
}

/// Compares package or menu entry names of the form `name-version-release`, one part at a time.
pub fn compare_entries(a: &str, b: &str) -> Ordering {
    let (a, b) = (parts_of(a), parts_of(b));
    a.into_iter()
        .zip(b)
        .map(|(a, b)| compare(a, b))
        .find(|order| *order != Ordering::Equal)
        .unwrap_or(Ordering::Equal)
}

fn parts_of(entry: &str) -> [&str; 3] {
    let Some((rest, release)) = entry.rsplit_once('-') else { return [entry, "", ""] };
    match rest.rsplit_once('-') {
        Some((name, version)) => [name, version, release],
        None => [rest, release, ""],
    }
}

fn is_separator(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && !matches!(letter, '~' | '^')
}

/// Splits off the leading run of digits or of letters.
fn part(text: &str) -> (&str, &str) {
    let is_number = text.starts_with(|letter: char| letter.is_ascii_digit());
    let is_other = |letter: char| !letter.is_ascii_alphanumeric() || letter.is_ascii_digit() != is_number;
    text.split_at(text.find(is_other).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ordered: &[&str], compare: fn(&str, &str) -> Ordering) {
        for (index, older) in ordered.iter().enumerate() {
            assert_eq!(compare(older, older), Ordering::Equal);
            for newer in &ordered[index + 1..] {
                assert_eq!(compare(older, newer), Ordering::Less, "{older} {newer}");
                assert_eq!(compare(newer, older), Ordering::Greater, "{newer} {older}");
            }
        }
    }

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        let kernels = [
            "5.10.0-30-amd64",
            "6.1.0-9-amd64",
            "6.1.0-10-amd64",
            "6.1.0-010-arm",
            "6.8~rc1",
            "6.8",
            "6.8.1",
            "6.12.3",
        ];
        check(&kernels, compare);
        check(&["1.0~~", "1.0~rc1", "1.0", "1.0^git1", "1.0^git2", "1.0a", "1.0.1"], compare);
        assert_eq!(compare("1.05", "1.5"), Ordering::Equal);
        assert_eq!(compare("2_0", "2.0"), Ordering::Equal);
    }

    #[test]
    fn entries_are_ordered_as_packages_are() {
        let machine = "0f3a";
        let entries =
            ["0-rescue", "5.14.0-70.el9.x86_64", "5.14.0-70.13.1.el9_0.x86_64", "5.14.0-162.el9.x86_64"]
                .map(|version| format!("{machine}-{version}"));
        check(&entries.each_ref().map(String::as_str), compare_entries);
        check(&["ostree-1-fedora-coreos", "ostree-2-fedora-coreos"], compare_entries);
    }
}
