//! Parser for the INI-style files of systemd and NetworkManager. Lines are preserved verbatim.

/// An INI section with its lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    pub name: String,
    pub lines: Vec<String>,
}

impl Section {
    pub fn new(name: &str, lines: &[&str]) -> Self {
        Self { name: name.to_owned(), lines: lines.iter().map(ToString::to_string).collect() }
    }

    /// Returns the value of the last assignment to `key` in this section.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.lines.iter().rev().find_map(|line| line.trim().strip_prefix(key)?.trim_start().strip_prefix('='))
    }
}

/// Parses INI text into sections, dropping comments and anything before the first section.
pub fn parse(text: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for line in text.lines().map(str::trim_end) {
        let plain = line.trim_start();
        if let Some(name) = plain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            sections.push(Section::new(name, &[]));
        } else if !plain.is_empty()
            && !plain.starts_with(['#', ';'])
            && let Some(section) = sections.last_mut()
        {
            section.lines.push(line.to_owned());
        }
    }
    sections
}

/// Formats sections as text, omitting empty ones.
pub fn text(sections: &[Section]) -> String {
    let full = sections.iter().filter(|section| !section.lines.is_empty());
    let texts = full.map(|section| format!("[{}]\n{}\n", section.name, section.lines.join("\n")));
    texts.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_come_back_as_they_were_without_comments() {
        let sections =
            parse("# x\n[Match]\nName=eth0\n\n; y\n[Network]\nDHCP=yes\nDNS = 192.0.2.1\n[Link]\n");
        assert_eq!(text(&sections), "[Match]\nName=eth0\n\n[Network]\nDHCP=yes\nDNS = 192.0.2.1\n");
        assert_eq!((sections[1].value("DNS"), sections[1].value("DH")), (Some(" 192.0.2.1"), None));
    }
}
