//! `poold man`: generates the manual pages of all commands for packaging.

use super::Failure;
use crate::commands::cli::Cli;
use clap::{Command, CommandFactory as _};
use clap_mangen::Man;
use std::{fs, io, path::Path};

/// Manual section for system administration commands.
const SECTION: &str = "8";

/// Sections appended to the main man page, in addition to those generated from the help text.
const MORE: &str = r#".SH FILES
.TP
.I /var/lib/poold/
Data directory of a host that was installed from a package. Only root can read it.
.TP
.I /var/lib/poold/poold.toml
Configuration.
.B poold config example
prints every key with its meaning.
.TP
.I /usr/share/doc/poold/docs/
The whole manual, beginning with install.md and operating.md.
.SH "SEE ALSO"
.BR poolctl (1),
.BR poold\-vm (8)
"#;

/// Writes the man pages, such as `poold-init.8`, to `folder`.
pub fn run(folder: &Path) -> Result<(), Failure> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let written = fs::create_dir_all(folder).and_then(|()| write(&command, folder, MORE));
    written.map_err(|error| Failure::failed(format!("{}: {error}", folder.display())))
}

fn write(command: &Command, folder: &Path, more: &str) -> io::Result<()> {
    for each in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        write(each, folder, "")?;
    }
    let man = Man::new(command.clone()).section(SECTION);
    let mut page = Vec::new();
    man.render(&mut page)?;
    page.extend(more.as_bytes());
    fs::write(folder.join(man.get_filename()), page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_page_and_the_first_one_names_the_files() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path()).unwrap();
        let page = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        assert!(page("poold.8").contains("/var/lib/poold/poold.toml"));
        assert!(page("poold-config-check.8").contains("poold\\-config\\-check"));
        assert!(!page("poold-serve.8").contains("socket"), "hidden options are for tests");
    }
}
