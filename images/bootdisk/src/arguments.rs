//! Builds the kernel command line. As in Linux, arguments are split at whitespace outside double quotes.

/// Default console argument: the serial port is the VM's only console.
const CONSOLE: &str = "console=ttyS0";

/// Splits a command line into arguments, keeping their quotes.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let parts = line.split(move |letter: char| {
        is_quoted ^= letter == '"';
        letter.is_ascii_whitespace() && !is_quoted
    });
    parts.filter(|word| !word.is_empty())
}

pub fn names_root(line: &str) -> bool {
    words(line).any(is_root)
}

fn is_root(word: &str) -> bool {
    word.trim_start_matches('"').starts_with("root=")
}

/// Builds a kernel command line from the disk's own arguments (`own`) and the caller's (`more`), adding the serial
/// console if neither names it. A `root=` in `more` replaces the one in `own`.
pub fn cmdline(own: &str, more: &str) -> String {
    let own = words(own).filter(|word| !(names_root(more) && is_root(word)));
    let mut line: Vec<&str> = own.chain(words(more)).collect();
    // Insert the serial console first: Linux uses the last `console=` for /dev/console, so any console that the
    // arguments already name keeps that role.
    if !line.iter().any(|word| word.starts_with(CONSOLE)) {
        line.insert(0, CONSOLE);
    }
    line.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_arguments_stay_whole() {
        let own = r#"root=/dev/vda1  "dyndbg=module a  +p" ro x="root=1 2""#;
        assert_eq!(cmdline(own, ""), r#"console=ttyS0 root=/dev/vda1 "dyndbg=module a  +p" ro x="root=1 2""#);
        assert_eq!(
            cmdline(own, "console=ttyS0,9600 root=/dev/vdb"),
            r#""dyndbg=module a  +p" ro x="root=1 2" console=ttyS0,9600 root=/dev/vdb"#
        );
    }
}
