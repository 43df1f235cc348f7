//! The `poolctl user password` command. The password is read from the terminal without echo, or from standard input.

use crate::{
    client::{call, new_meta},
    failure::{Exit, Failure},
    input::{self, spawn_reader},
    output::hint,
    reference,
    session::Session,
};
use clap::Args;
use proto::v1::{SetPasswordRequest, SetTotpRequest, user_service_client::UserServiceClient};
use std::{
    io::{self, IsTerminal as _, Read as _, Write as _},
    path::Path,
};

/// Maximum length of the input line, which exceeds the longest valid password.
const LINE_BYTES_MAX: u64 = 4 << 10;

/// `poolctl user password …`
#[derive(Debug, Args)]
pub struct PasswordArguments {
    /// Name of the user [default: the user of this configuration]
    #[arg(value_name = "USER", value_parser = reference::name)]
    pub name: Option<String>,
    /// Remove the password, so that the user can't log in to the web console with one
    #[arg(long)]
    pub remove: bool,
    /// Keep the password and remove the second factor, for a user who has lost the authenticator app
    #[arg(long, conflicts_with = "remove")]
    pub remove_second_factor: bool,
}

/// Sets or removes a password.
///
/// # Errors
/// Fails if the password can't be read, the two entries differ, or the pool rejects it.
pub async fn run(arguments: PasswordArguments, session: &mut Session) -> Result<(), Failure> {
    let PasswordArguments { name, remove, remove_second_factor } = arguments;
    if remove_second_factor {
        let request =
            SetTotpRequest { meta: new_meta(), user: name.unwrap_or_default(), ..Default::default() };
        let user = call!(session.client, UserServiceClient, set_totp, request).await?;
        let sentence =
            format!("second factor of user {} removed; its password alone is enough now", user.name);
        return session.output.changed(&user, &sentence);
    }
    let password = if remove { String::new() } else { read("to remove the password use --remove").await? };
    let (user, current_password) = (name.unwrap_or_default(), String::new());
    let request = SetPasswordRequest { meta: new_meta(), user, password, current_password };
    let user = call!(session.client, UserServiceClient, set_password, request).await?;
    let sentence = match user.has_password {
        true => format!("password of user {} set; other sessions of the user have ended", user.name),
        false => format!("password of user {} removed; its sessions have ended", user.name),
    };
    if user.has_totp {
        hint(
            "the user still needs a code from the authenticator app; --remove-second-factor removes that requirement",
        );
    }
    session.output.changed(&user, &sentence)
}

/// Reads a new password: twice without echo from a terminal, otherwise from the first line of standard input.
///
/// # Errors
/// Fails if the password can't be read, the two entries differ, or it is empty. `if_empty` is the remedy for the last
/// case.
pub async fn read(if_empty: &str) -> Result<String, Failure> {
    let _terminal = input::RawModeGuard;
    let password = spawn_reader(entered).await.map_err(|panic| Failure::local("the password", panic))??;
    non_empty(password, if_empty)
}

/// Reads a new password from the first line of a file, or like [`read`] if the path is `-`.
///
/// # Errors
/// Fails if the password can't be read or is empty.
pub async fn read_file(path: &Path) -> Result<String, Failure> {
    const IF_EMPTY: &str = "give the password in the first line";
    if path == Path::new(input::STANDARD) {
        return read(IF_EMPTY).await;
    }
    let text = input::open_once(path).and_then(|file| io::read_to_string(file.take(LINE_BYTES_MAX)));
    let text = text.map_err(|error| Failure::local(format!("file {}", path.display()), error))?;
    non_empty(first_line(&text), IF_EMPTY)
}

/// Strips the byte order mark and the line ending that editors and `echo` add to a password.
fn first_line(text: &str) -> String {
    text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().to_owned()
}

fn non_empty(password: String, if_empty: &str) -> Result<String, Failure> {
    if password.is_empty() {
        let problem = "an empty password is not allowed; nothing was changed";
        return Err(Failure::new(Exit::Usage, "NO_PASSWORD", "the password", problem).with_remedy(if_empty));
    }
    Ok(password)
}

/// Reads the password without validating it. Blocks the calling thread.
fn entered() -> Result<String, Failure> {
    let local = |error: io::Error| Failure::local("the password", error);
    if io::stdin().is_terminal() {
        let first = hidden("New password: ").map_err(local)?;
        let second = hidden("Again: ").map_err(local)?;
        if first != second {
            let problem = "the two entries differ; nothing was changed";
            return Err(Failure::new(Exit::Failed, "PASSWORDS_DIFFER", "the password", problem));
        }
        return Ok(first);
    }
    let mut text = String::new();
    io::stdin().take(LINE_BYTES_MAX).read_to_string(&mut text).map_err(local)?;
    Ok(first_line(&text))
}

/// Reads a line from the terminal without showing it.
fn hidden(prompt: &str) -> io::Result<String> {
    write!(io::stderr(), "{prompt}")?;
    io::stderr().flush()?;
    crossterm::terminal::enable_raw_mode()?;
    let line = line_of(&mut io::stdin().lock());
    crossterm::terminal::disable_raw_mode()?;
    writeln!(io::stderr())?;
    line
}

/// Reads one line from a terminal in raw mode, handling Backspace and Ctrl-C.
fn line_of(input: &mut impl io::BufRead) -> io::Result<String> {
    const CTRL_C: u8 = 3;
    const BACKSPACES: [u8; 2] = [8, 0x7f];
    let mut line = Vec::new();
    for byte in input.bytes().take(LINE_BYTES_MAX as usize) {
        match byte? {
            b'\r' | b'\n' => break,
            CTRL_C => {
                return Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted; nothing was changed"));
            }
            byte if BACKSPACES.contains(&byte) => {
                // Delete the previous character, which may span several UTF-8 bytes.
                while line.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {}
            }
            byte => line.push(byte),
        }
    }
    String::from_utf8(line).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_what_was_meant_when_it_ended() {
        let typed = |text: &str| line_of(&mut text.as_bytes()).map_err(|error| error.kind());
        assert_eq!(typed("p\u{e4}ss\u{7f}\u{7f}\u{7f}ass\rmore"), Ok("pass".to_owned()));
        assert_eq!(typed("\u{7f}\u{8}a b\n"), Ok("a b".to_owned()));
        assert_eq!(typed("secret\u{3}\r"), Err(io::ErrorKind::Interrupted));
    }
}
