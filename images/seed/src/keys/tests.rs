use super::*;

const ED25519: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me@here";
const ECDSA: &str = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBAJUES/ivUDmDXau0db4l/9/Awz8W3i1sT6DJTKB3fSRZ9LLdnXXjOSdAKJ1Z+LpPdVSgPMFdhvPuN3wf45Jr9w=";
const RSA: &str = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAABAQC11cR3HWDfuCUIOGw3lvqk/vNGbdYaNnPlmkWjc/aseFde+/Xg3xd5q+BwCgV3G0ZM1KNxm1VzMU1q+ced6U0rJPsxtka/rAQy5yW7fUjNfwVgbgZPv3gM9+GDU+Htvzgk/CdAMSiBonbjy9EKKNeLn7XsLhEcdy1nq1KpofZ5RgtNRa2aZeVFbnkys4JUfi2v/UTsg6fg8pP+g5npW7cmUNrRXvyiW6z1nyybhA2K38X2/2dqK1GpvbhFA8bYcd5un1d1fulQ/a8FhzCBwSgilsW5MLZ6FYfNBXiFzREqFgEWOkNsvr4XamciQak7ap/4WTCnLS08yRJipz9b1Kz/ me@there";

fn read(text: &str) -> Vec<String> {
    ssh_keys(text.as_bytes()).unwrap_or_else(|error| panic!("{error}:\n{text}"))
}

fn refusal(text: &str) -> String {
    match ssh_keys(text.as_bytes()) {
        Err(error) => error.to_string(),
        Ok(keys) => panic!("{text} is read as {keys:?}"),
    }
}

#[test]
fn keys_are_read_from_the_files_that_people_have() {
    let all = [ED25519, ECDSA, RSA].map(str::to_owned);
    let file = format!("# laptop\n{ED25519}\n\n  {ECDSA}\t\n{RSA}\n{ED25519}\n");
    assert_eq!(read(&file), all);
    assert_eq!(read(&file.replace('\n', "\r\n")), all);
    assert_eq!(read(&file.replace('\n', "\r")), all);
    assert_eq!(read(&format!("\u{feff}{file}")), all);
    let utf16: Vec<u8> =
        "\u{feff}".encode_utf16().chain(file.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    assert_eq!(ssh_keys(&utf16).unwrap(), all);
    assert_eq!(read(&ED25519.replace(' ', "  \t")), [ED25519]);
}

#[test]
fn options_stay_before_their_key() {
    let options = r#"from="10.0.0.0/8,*.example.com",command="echo \"a b\"",no-pty"#;
    let line = format!("{options} {ED25519}");
    assert_eq!(read(&line), [line]);
    let known_hosts = refusal(&format!("github.com {ED25519}"));
    assert!(known_hosts.contains("`github.com`") && known_hosts.contains("remove"), "{known_hosts}");
}

#[test]
fn what_is_no_public_key_is_named_with_what_helps() {
    let cases = [
        (
            "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXk=\n-----END OPENSSH PRIVATE KEY-----\n",
            "private key",
            ".pub",
        ),
        ("-----BEGIN RSA PRIVATE KEY-----\n", "private key", ".pub"),
        ("PuTTY-User-Key-File-3: ssh-ed25519\nEncryption: none\n", "private key of PuTTY", "PuTTYgen"),
        ("---- BEGIN SSH2 PUBLIC KEY ----\nAAAA\n---- END SSH2 PUBLIC KEY ----\n", "PuTTY", "ssh-keygen -i"),
        ("-----BEGIN PUBLIC KEY-----\nMIIB\n", "OpenSSL", "ssh-keygen -i -m PKCS8"),
        ("", "no SSH key", ".pub"),
        ("# only a comment\n", "no SSH key", ".pub"),
        ("hunter2", "line 1 (`hunter2`)", ".pub"),
        ("ssh-dss AAAAB3NzaC1kc3M= old", "ssh-dss", "ssh-keygen -t ed25519"),
    ];
    for (text, what, remedy) in cases {
        let refused = refusal(text);
        assert!(refused.contains(what) && refused.contains(remedy), "{refused}");
    }
    assert_eq!(ssh_keys(&[0x30, 0x82, 0xff, 0]), Err(KeyError::NotText));
}

/// Checks that a truncated or altered SSH key is refused. Email clients and terminals wrap long lines, which truncates
/// a pasted key.
#[test]
fn a_key_that_was_cut_or_changed_is_refused() {
    let (start, end) = RSA.split_at(100);
    assert_eq!(ssh_keys(format!("{ED25519}\n{start}\n{end}").as_bytes()), Err(KeyError::Damaged { line: 2 }));
    for length in "ssh-ed25519 ".len()..ED25519.len() - " me@here".len() {
        assert_eq!(ssh_keys(&ED25519.as_bytes()[..length]), Err(KeyError::Damaged { line: 1 }), "{length}");
    }
    let other_kind = ED25519.replacen("ssh-ed25519", "ssh-rsa", 1);
    assert_eq!(ssh_keys(other_kind.as_bytes()), Err(KeyError::Damaged { line: 1 }));
}

#[test]
fn no_line_smuggles_in_another_one() {
    for separator in ["\u{85}", "\u{2028}", "\u{b}", "\u{7}"] {
        let line = format!("{ED25519}{separator}{ECDSA}");
        assert!(matches!(ssh_keys(line.as_bytes()), Err(KeyError::NoKey { line: 1, .. })), "{separator:?}");
    }
}

#[test]
fn a_file_that_no_vm_takes_is_refused_by_its_size() {
    let line = |number| format!("{ED25519}-{number}\n");
    let file: String = (0..KEYS_BYTES_MAX / ED25519.len() + 1).map(line).collect();
    assert!(matches!(ssh_keys(file.as_bytes()), Err(KeyError::TooMany { .. })));
}
