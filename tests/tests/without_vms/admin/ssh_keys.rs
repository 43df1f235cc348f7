//! Tests of users' saved SSH keys.

use anyhow::Result;
use proto::v1::{
    AddSshKeyRequest, DeleteSshKeyRequest, ListSshKeysRequest, RequestMeta,
    ssh_key_service_client::SshKeyServiceClient,
};
use test_clients::api;
use tests::{Pool, in_turn};
use tonic::transport::Channel;

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me@here";

/// The fingerprint that `ssh-keygen -l` prints for [`KEY`].
const FINGERPRINT: &str = "SHA256:YJ7sflHh086I6ewFgDGH+51YpBm/in5u2LckcaSN70s";

/// The beginning of every private key in OpenSSH's format.
const PRIVATE: &str = "b3BlbnNzaC1rZXktdjEAAAAA";

fn key(name: &str, key: &str) -> AddSshKeyRequest {
    AddSshKeyRequest { meta: None, name: name.to_owned(), key: key.to_owned() }
}

async fn new_user(pool: &Pool, name: &str) -> Result<SshKeyServiceClient<Channel>> {
    let folder = tempfile::tempdir()?;
    let config = folder.path().join(name).to_string_lossy().into_owned();
    pool.json(&["user", "create", name, "--role", "operator", "--out", &config])?;
    Ok(SshKeyServiceClient::new(api::connect(&config).await?.remove(0)))
}

async fn count(client: &mut SshKeyServiceClient<Channel>) -> Result<usize> {
    Ok(client.list(ListSshKeysRequest::default()).await?.get_ref().keys.len())
}

#[test]
fn keys_are_validated_limited_and_belong_to_one_user() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let (mut ann, mut bob) = (new_user(&pool, "ann").await?, new_user(&pool, "bob").await?);
        let restricted = format!("command=\"echo a b\" {KEY}");
        for (name, text) in [("laptop", KEY), ("laptop", &format!("{KEY}\r\n")), ("job", &restricted)] {
            assert_eq!(ann.add(key(name, text)).await?.get_ref().fingerprint, FINGERPRINT);
        }
        let private =
            format!("-----BEGIN OPENSSH PRIVATE KEY-----\n{PRIVATE}\n-----END OPENSSH PRIVATE KEY-----");
        for (request, cause) in [
            (key("new", &private), "private key"),
            (key("new", PRIVATE), "not an SSH public key"),
            (key(&private, KEY), "longer than"),
            (key("new", &format!("{KEY}\n{restricted}")), "more than one"),
            (key("new", &format!("{KEY}{}", "x".repeat(20_000))), "size of the SSH keys"),
            (key("laptop", &restricted), "laptop"),
        ] {
            let refusal = ann.add(request).await.expect_err(cause);
            assert!(
                refusal.message().contains(cause) && !refusal.message().contains(&PRIVATE[..8]),
                "{refusal}"
            );
        }
        for number in 2..=32 {
            assert_eq!(ann.add(key(&format!("key{number}"), KEY)).await.is_ok(), number < 32);
        }

        let delete = |id: &str| DeleteSshKeyRequest {
            meta: Some(RequestMeta { request_id: id.into() }),
            name: "job".into(),
        };
        assert_eq!(bob.delete(delete("bob")).await.unwrap_err().code(), tonic::Code::NotFound);
        for _ in 0..2 {
            ann.delete(delete("ann")).await?;
        }
        assert_eq!((count(&mut ann).await?, count(&mut bob).await?), (31, 0));
        pool.run("user delete ann")?;
        assert_eq!(count(&mut new_user(&pool, "ann").await?).await?, 0);
        Ok(())
    })
}
