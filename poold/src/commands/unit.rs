//! `poold unit`: prints the systemd unit with the paths of this installation.

use super::Failure;
use poold_host::supervisor::Ability;
use poold_host::supervisor::ability::own_paths;
use std::io::Write as _;
use std::path::Path;

/// The packaged systemd unit, used as the template for the generated one.
const UNIT: &str = include_str!("../../dist/poold.service");

/// Default paths of the program and the data directory in the packaged systemd unit.
const PROGRAM: &str = "/usr/bin/poold";
const DATA: &str = "/var/lib/poold";

/// Runs `poold unit`.
pub fn run(data: &Path) -> Result<(), Failure> {
    // Prefer the symlink through which this program was invoked, since it stays valid across upgrades.
    let program = own_paths().into_iter().next();
    let program = program.ok_or_else(|| Failure::failed("the path of this program is unknown".to_owned()))?;
    let text = unit(&program, data)?;
    let printed = std::io::stdout().write_all(text.as_bytes());
    printed.map_err(|error| Failure::failed(format!("standard output: {error}")))?;
    eprintln!(
        "Save it as /etc/systemd/system/poold.service, then: systemctl daemon-reload && systemctl enable --now poold"
    );
    if let Err(problem) = Ability::of_this_host().check() {
        eprintln!("poold: no VM can run on this host yet: {problem}");
    }
    Ok(())
}

fn unit(program: &Path, data: &Path) -> Result<String, Failure> {
    let [program, data] =
        [program, data].map(|path| path.to_str().filter(|path| !path.contains(char::is_control)));
    let (Some(program), Some(data)) = (program, data) else {
        return Err(Failure::usage(
            "this path can't be used in a systemd unit: choose one that is plain text".to_owned(),
        ));
    };
    let own_folder = |line: &&str| data == DATA || !line.starts_with("StateDirectory");
    let lines = UNIT.lines().filter(own_folder).map(|line| match line.split_once('=') {
        Some((key @ ("ExecStart" | "ExecStop"), words)) => {
            let rest = words.replacen(PROGRAM, "", 1).replacen(DATA, &word(data), 1);
            format!("{key}={}{rest}\n", word(program))
        }
        Some(("ConditionPathExists", _)) => {
            // Add `RequiresMountsFor=` for a custom data directory; `StateDirectory=` implies it for the default one.
            // Without it, a late mount makes systemd skip the daemon silently.
            let mount =
                if data == DATA { String::new() } else { format!("RequiresMountsFor={}\n", quoted(data)) };
            format!("{mount}ConditionPathExists={}/poold.toml\n", data.replace('%', "%%"))
        }
        _ => format!("{line}\n"),
    });
    Ok(lines.collect())
}

/// Escapes a path for a systemd command line.
fn word(path: &str) -> String {
    quoted(&path.replace('$', "$$"))
}

/// Escapes a path for a systemd list setting, in which variables are not expanded.
fn quoted(path: &str) -> String {
    let escaped = path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
    let is_plain = escaped == path && !path.contains([' ', '\'', ';']);
    if is_plain { escaped } else { format!("\"{escaped}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_paths_give_the_shipped_unit() {
        assert_eq!(unit(Path::new(PROGRAM), Path::new(DATA)).unwrap(), UNIT);
    }

    #[test]
    fn any_path_is_written_as_systemd_reads_it() {
        let text = unit(Path::new("/root/.cargo/bin/poold"), Path::new("/srv/my 100% pool")).unwrap();
        let start = "ExecStart=/root/.cargo/bin/poold serve --data \"/srv/my 100%% pool\" --log-json\n";
        assert!(text.contains(start), "{text}");
        let stop =
            "ExecStop=/root/.cargo/bin/poold evacuate --data \"/srv/my 100%% pool\" --if-shutting-down\n";
        assert!(text.contains(stop), "{text}");
        assert!(text.contains("\nConditionPathExists=/srv/my 100%% pool/poold.toml\n"), "{text}");
        assert!(!text.contains("StateDirectory") && !text.contains("/usr/bin"), "{text}");
        assert!(unit(Path::new("/bin/poold"), Path::new("/srv/a\nb")).is_err());
    }

    #[test]
    fn the_daemon_waits_for_the_disk_of_its_data_folder() {
        for (data, written) in [("/srv/pool", "/srv/pool"), ("/srv/my 100% $pool", "\"/srv/my 100%% $pool\"")]
        {
            let text = unit(Path::new(PROGRAM), Path::new(data)).unwrap();
            let (section, _) = text.split_once("[Service]").unwrap();
            assert!(section.contains(&format!("\nRequiresMountsFor={written}\n")), "{text}");
        }
    }
}
