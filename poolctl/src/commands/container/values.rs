//! Parses a container's volumes, files and environment in Docker's syntax.

use crate::{
    failure::{Exit, Failure},
    input,
    output::warning,
    reference::{self, AnyError},
    sizes,
};
use proto::{
    files,
    units::{name, text},
    v1,
};
use ring::digest::{SHA256, digest};
use std::{
    env::{self, VarError},
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

/// The pool's size limit of a secret or a file.
pub const CONTENT_BYTES_MAX: u64 = proto::limits::pool::SEED_TEXT_BYTES_MAX;
pub const MODE_DEFAULT: u32 = proto::defaults::CONTAINER_FILE_MODE_DEFAULT;

/// Parses an absolute path in a container, and removes redundant slashes so that paths can be compared.
pub fn path(text: &str) -> Result<String, AnyError> {
    if !text.starts_with('/') {
        return Err(format!("the path `{}` must begin with /", text.escape_debug()).into());
    }
    Ok(Path::new(text).components().collect::<PathBuf>().display().to_string())
}

pub fn check_volume(volume: &str) -> Result<(), AnyError> {
    if volume.contains(['/', '\\']) || volume.starts_with(['.', '~']) {
        return Err(
            "a host folder can't be mounted, since containers migrate between hosts; name a volume and \
                    fill it with `poolctl container cp`, or use --file for a small file"
                .into(),
        );
    }
    Ok(name::check(volume).map_err(|error| format!("the volume's name is invalid: {error}"))?)
}

/// Parses `NAME:PATH[:ro][,size=SIZE]`.
pub fn mount(text: &str) -> Result<v1::ContainerMount, AnyError> {
    let (volume, rest) = text.split_once(':').ok_or("write NAME:PATH, such as data:/var/lib/data")?;
    // A Windows folder begins with a drive letter and a colon.
    check_volume(if rest.starts_with('\\') { text } else { volume })?;
    let mut parts = rest.split([':', ',']);
    let path = path(parts.next().unwrap_or_default())?;
    let mut mount = v1::ContainerMount { volume: volume.to_owned(), path, ..Default::default() };
    for option in parts {
        match (option, option.strip_prefix("size=")) {
            ("ro" | "rw", _) => mount.read_only = option == "ro",
            (_, Some(size)) => mount.size_bytes = sizes::rounded(reference::size(size)?),
            _ => return Err(format!("`{}` is not one of ro, rw, size=SIZE", option.escape_debug()).into()),
        }
    }
    Ok(mount)
}

/// Parses permission bits in octal.
pub fn mode(text: &str) -> Result<u32, AnyError> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (1..=0o777).contains(mode));
    Ok(mode.ok_or("write the mode in octal, such as 0600")?)
}

/// Parses `FILE:PATH[:MODE]` into the local file and its destination.
pub fn file(text: &str) -> Result<(PathBuf, v1::ContainerFile), AnyError> {
    let colon = text.find(":/").ok_or("write FILE:PATH, such as site.conf:/etc/nginx/conf.d/site.conf")?;
    let (local, rest) = (PathBuf::from(&text[..colon]), &text[colon + 1..]);
    let (target, mode) = match rest.split_once(':') {
        Some((target, bits)) => (target, mode(bits)?),
        None => (rest, MODE_DEFAULT),
    };
    let name = local.file_name().filter(|_| target.ends_with('/')).unwrap_or_default();
    let path = path(&format!("{target}{}", name.display()))?;
    Ok((local, v1::ContainerFile { path, mode, ..Default::default() }))
}

/// Returns the digest by which the pool identifies a file's content.
pub fn sha256(content: &[u8]) -> String {
    digest(&SHA256, content).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bad_file(path: &Path, cause: impl Display) -> Failure {
    Failure::new(Exit::Usage, "BAD_FILE", format!("file {}", path.display()), cause.to_string())
}

/// Reads a small file, or standard input for `-`.
pub async fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    let owned = path.to_owned();
    let content = input::spawn_reader(move || files::read_open(&input::open_once(&owned)?, bytes_max));
    content.await.map_err(io::Error::other).and_then(|content| content).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => bad_file(path, error),
        _ => Failure { exit: Exit::Failed, ..bad_file(path, error) },
    })
}

/// Parses `NAME=VALUE`, or `NAME` for this process's own variable. Errors omit the text, which may be a password.
pub fn variable(text: &str) -> Result<Option<(String, String)>, &'static str> {
    let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err("write NAME=VALUE, without `export` and without spaces around the name");
    }
    match value.map_or_else(|| env::var(name), |value| Ok(value.to_owned())) {
        Ok(value) if !value.contains('\0') => Ok(Some((name.to_owned(), value))),
        Err(VarError::NotPresent) => Ok(None),
        _ => Err("the value is not text"),
    }
}

/// Reads a file with one variable in each line. As in Docker, quotes are part of the value.
pub async fn env_file(path: &Path) -> Result<Vec<(String, String)>, Failure> {
    let content = read(path, files::TEXT_BYTES_MAX).await?;
    let variables = variables(content).map_err(|error| bad_file(path, error))?;
    for (name, value) in &variables {
        if value.starts_with(['"', '\'']) || value.contains(" #") || value.trim() != value {
            let file = path.display();
            warning(&format!("warning: {file}: quotes, spaces and comments are part of the value of {name}"));
        }
    }
    Ok(variables)
}

fn variables(content: Vec<u8>) -> Result<Vec<(String, String)>, AnyError> {
    let mut variables = Vec::new();
    for (line, number) in text::decode(content)?.replace("\r\n", "\n").split(['\n', '\r']).zip(1..) {
        let line = line.trim_start_matches('\u{feff}').trim_start();
        if !line.is_empty() && !line.starts_with('#') {
            variables.extend(variable(line).map_err(|cause| format!("line {number}: {cause}"))?);
        }
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_file_from_windows_has_the_same_variables() {
        let unix = "A=größe=1 # kept\n\n# comment\n  B=\"x\"\nNOT_SET_ANYWHERE\nC=";
        let windows = format!("\u{feff}{}\r\n", unix.replace('\n', "\r\n"));
        let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let expected = [("A", "größe=1 # kept"), ("B", "\"x\""), ("C", "")];
        for content in [unix.into(), windows.into(), utf16] {
            assert_eq!(
                variables(content).unwrap(),
                expected.map(|(name, value)| (name.into(), value.into()))
            );
        }
    }

    #[test]
    fn a_bad_line_is_named_without_its_value() {
        for line in ["export B=hunter2", "B = hunter2", "=hunter2", "B=hunter2\0"] {
            let error = variables(format!("A=1\r\n{line}").into()).unwrap_err().to_string();
            assert!(error.starts_with("line 2: ") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_volume_has_options_and_is_never_a_host_folder() {
        let parsed = mount("data:/srv//www/:ro,size=1GiB").unwrap();
        assert_eq!((&*parsed.path, parsed.read_only, parsed.size_bytes), ("/srv/www", true, 1 << 30));
        for text in ["/srv:/srv", ".:/app", "~:/app", "site/html:/app", r"C:\site:/app"] {
            assert!(mount(text).unwrap_err().to_string().contains("host folder"), "{text}");
        }
        for text in ["/data", ":/data", "data:srv", "data:/srv:z", "data:/srv,size=0"] {
            assert!(mount(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_file_keeps_its_name_in_a_folder() {
        let (local, target) = file("conf/a:b.sh:/etc/:755").unwrap();
        assert_eq!((local, &*target.path, target.mode), ("conf/a:b.sh".into(), "/etc/a:b.sh", 0o755));
        assert!(file("a:etc").is_err() && file("a:/etc/a:ro").is_err());
    }
}
