//! An encrypted cluster, and attacks on it by somebody who has one of its certificates, or none.

use anyhow::{Context, Result, ensure};
use client::{Client, Connector, Leaders, Options, SecurityStep, Sender, Token};
use e2e::dhtctl_commands::exit_code::DENIED;
use e2e::playground::{await_condition, dhtctl};
use e2e::{Load, Playground, Role, await_health, free_address, insist};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use tls::{Credentials, CredentialsFile};
use tonic::Code;
use types::{Condition, ErrorCode};
use wire::connection::endpoint;
use wire::v1;
use wire::v1::leader_message::Message as FromLeader;
use wire::v1::node_message::Message as FromNode;

fn read_credentials(path: &Path) -> Result<Credentials> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    // Files in data directories begin with a checksum.
    let json = text.find('{').context("the file contains JSON")?;
    let file: CredentialsFile = serde_json::from_str(&text[json..])?;
    let credentials = Credentials::default();
    credentials.install_file(&file)?;
    Ok(credentials)
}

fn user(playground: &Playground) -> Result<Connector> {
    Ok(Connector::new(None, playground.credentials()?))
}

/// The certificate of a server that was stolen from its data directory.
fn stolen(playground: &Playground, server: &str) -> Result<Connector> {
    Ok(Connector::new(None, read_credentials(&playground.directory().join(server).join("credentials"))?))
}

async fn connect(playground: &Playground) -> Result<Client> {
    let leaders = Leaders::through(user(playground)?, &playground.leaders()?)?;
    Ok(Client::connect_through(leaders, Options::default()).await?)
}

fn run(playground: &Playground, line: &str) -> Result<Output> {
    let mut command = Command::new(dhtctl());
    command.args(line.split_whitespace()).env("DHT_LEADERS", playground.leaders()?.join(",")).stdin(Stdio::null());
    Ok(command.env("DHT_IDENTITY_DIR", playground.directory().join("identity")).output()?)
}

fn is_refused<T>(answer: Result<T, tonic::Status>) -> bool {
    matches!(answer.map(drop).map_err(|status| status.code()), Err(Code::PermissionDenied | Code::Unauthenticated))
}

/// Guards against a cluster that is only encrypted for those who want it, and against certificates that open more than they
/// should.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn certificates_decide_who_may_call_what() -> Result<()> {
    let playground = Playground::start(&["--secure"], e2e::FEW_PARTITIONS)?;
    let result = attack(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn attack(playground: &Playground) -> Result<()> {
    let client = connect(playground).await?;
    client.put("k", "v", Condition::None).await?;
    let (leader, node) = (playground.leaders()?.remove(0), playground.of(Role::Storaged)?.remove(0));

    // Without encryption, and without a certificate.
    let plain = Leaders::new(&playground.leaders()?)?;
    ensure!(plain.view().await.is_err(), "a viewleader answers without encryption");
    let page = ask_without_encryption(&node.http).await?;
    ensure!(page.contains("https://"), "{page}");

    let audit = || std::fs::read_to_string(node.data_dir.join("audit.jsonl")).unwrap_or_default();
    await_condition("the refusal is in the audit log", || Ok(audit().contains("does not encrypt")))?;

    // A user is neither a viewleader nor a storage node.
    let channel = user(playground)?.connect(&endpoint(&leader).map_err(anyhow::Error::msg)?).await?;
    ensure!(is_refused(v1::raft_client::RaftClient::new(channel).vote(v1::RaftBody::default()).await), "Raft.Vote");
    let channel = user(playground)?.connect(&endpoint(&node.grpc).map_err(anyhow::Error::msg)?).await?;
    let nothing = futures::stream::empty::<v1::PeerBatch>();
    ensure!(is_refused(v1::peer_client::PeerClient::new(channel).exchange(nothing).await), "Peer.Exchange");

    // A storage node is no viewleader, and no other storage node.
    let thief = stolen(playground, "s1")?;
    let own = thief.credentials.certificate().and_then(|certificate| certificate.identity).context("an identity")?;
    let view = client.view();
    let other = view.nodes.keys().find(|id| tls::Identity::Node(**id) != own).context("another node")?;
    let channel = thief.connect(&endpoint(&leader).map_err(anyhow::Error::msg)?).await?;
    ensure!(
        is_refused(v1::raft_client::RaftClient::new(channel.clone()).vote(v1::RaftBody::default()).await),
        "a node votes"
    );
    let register = v1::Register {
        cluster: wire::convert::cluster_to_wire(view.cluster),
        node: other.0,
        incarnation: 1_000_000,
        boot_nonce: 1,
        address: "127.0.0.1:1".into(),
        weight: 100,
        ..Default::default()
    };
    let register = v1::NodeMessage { message: Some(FromNode::Register(register)) };
    let session = v1::leaders_client::LeadersClient::new(channel).session(futures::stream::iter([register])).await;
    let answer = session?.into_inner().message().await?.and_then(|message| message.message);
    let Some(FromLeader::Refused(error)) = answer else { anyhow::bail!("a node registers as another: {answer:?}") };
    ensure!(
        ErrorCode::from_number(error.code) == ErrorCode::Refused && error.message.contains("certificate"),
        "{error:?}"
    );
    ensure!(client.get("k").await?.is_some_and(|found| found.value == "v"));
    Ok(())
}

/// Guards against a server that is open to everybody without saying so.
#[test]
#[ignore = "slow"]
fn insecure_servers_warn() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_INSECURE", "true")])?;
    for server in playground.processes()? {
        let log = std::fs::read_to_string(playground.directory().join(format!("{}.log", server.name)))?;
        ensure!(log.contains("connections are not encrypted"), "{log}");
    }
    Ok(())
}

/// What a server says to a browser without encryption.
async fn ask_without_encryption(address: &str) -> Result<String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(b"GET /kvs/keys HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Guards against a rotation that cuts off clients or servers, and against an old authority that goes on counting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_authority_is_replaced_under_load() -> Result<()> {
    let playground = Playground::start(&["--secure"], e2e::FEW_PARTITIONS)?;
    let result = rotate(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn rotate(playground: &Playground) -> Result<()> {
    let client = connect(playground).await?;
    let before = user(playground)?;
    let mut load = Load::start(&client, 4);
    load.progress(500).await?;
    // A context has to find the certificate from any directory, and to store the new one in the same place.
    let with_context = |line: &str| {
        let mut command = e2e::dhtctl_commands::command(&[], line);
        command.env_remove("DHT_LEADERS").env("XDG_CONFIG_HOME", playground.directory().join("configuration"));
        command
    };
    let add = format!("context add test --leaders {} --identity-dir identity", playground.leaders()?.join(","));
    ensure!(with_context(&add).current_dir(playground.directory()).output()?.status.success(), "{add}");
    let rotated = with_context("cert rotate").output()?;
    ensure!(rotated.status.success(), "{}", String::from_utf8_lossy(&rotated.stderr));
    load.progress(500).await?;
    let report = load.stop_and_check(&client).await?;
    ensure!(report.failed == 0, "{report:?}");
    await_health(&client).await?;
    let outdated = Leaders::through(before, &playground.leaders()?)?;
    ensure!(outdated.view().await.is_err(), "the old authority still counts");
    connect(playground).await?.put("after", "rotation", Condition::None).await?;
    // An operator may also have a token instead of a certificate. Repeating a step is harmless.
    let added = run(playground, "user add root --allow operate --output raw")?;
    let token = Token::parse(&String::from_utf8(added.stdout)?).map_err(anyhow::Error::msg)?;
    let pinned = Credentials::pinned(token.authority().context("the token tells whom to trust")?)?;
    let leaders = Leaders::through(Connector::new(None, pinned), &playground.leaders()?)?;
    let leaders = leaders.on_behalf_of(Sender::Token(token));
    insist(|| leaders.take_security_step(SecurityStep::DropOldAuthority)).await
}

fn client_leaders(playground: &Playground) -> Result<Leaders> {
    Ok(Leaders::through(user(playground)?, &playground.leaders()?)?)
}

/// Guards against a cluster that can't be encrypted without stopping its clients, and against servers that go on accepting plain
/// text afterwards, or after their next start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_running_cluster_is_encrypted_under_load() -> Result<()> {
    let playground = Playground::start(&["--restart"], e2e::FEW_PARTITIONS)?;
    let result = encrypt(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn encrypt(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let later = Credentials::default();
    let leaders = Leaders::through(Connector::new(None, later.clone()), &addresses)?;
    let client = Client::connect_through(leaders, Options::default()).await?;
    let unaware = Client::connect(&addresses, Options { timeout: Duration::from_secs(1) }).await?;
    let mut load = Load::start(&client, 4);
    load.progress(500).await?;

    let begun = run(playground, "cert init --running")?;
    ensure!(begun.status.success(), "{}", String::from_utf8_lossy(&begun.stderr));
    load.progress(500).await?;
    unaware.put("plain", "accepted", Condition::None).await.context("before the end of the change")?;
    let user = playground.directory().join("identity/user.json");
    later.install_file(&serde_json::from_slice(&std::fs::read(user)?)?)?;
    let finished = run(playground, "cert finish")?;
    ensure!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    // On this machine the command needs no certificate. If its own step cuts it off, it asks again, as here.
    let mut without_certificate = Command::new(dhtctl());
    without_certificate.args(["cert", "finish", "--leaders", &addresses.join(",")]).env_remove("DHT_IDENTITY_DIR");
    let again = without_certificate.output()?;
    ensure!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    ensure!(unaware.put("plain", "refused", Condition::None).await.is_err(), "on an open connection");
    ensure!(client.get("plain").await?.is_none_or(|found| found.value != "refused"), "it was stored all the same");
    load.progress(500).await?;

    let node = playground.of(Role::Storaged)?.remove(0);
    let report = load.stop_and_check(&client).await?;
    ensure!(report.failed == 0, "{report:?}");
    playground.kill(&node)?;
    let node = playground.await_restart(&node)?;
    await_health(&client).await?;
    for address in addresses.iter().chain([&node.grpc]) {
        let plain = Leaders::new(std::slice::from_ref(address))?;
        ensure!(plain.view().await.is_err(), "{address} answers without encryption");
    }
    ensure!(client.get("plain").await?.is_some_and(|found| found.value == "accepted"));
    Ok(())
}

/// Guards against a token that admits a second host or is good for ever, and against a revoked node that goes on serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn hosts_join_with_a_token_and_can_be_locked_out() -> Result<()> {
    let playground = Playground::start(&["--secure"], e2e::FEW_PARTITIONS)?;
    let result = join_and_revoke(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn join_and_revoke(playground: &Playground) -> Result<()> {
    let leaders = client_leaders(playground)?;
    let token = insist(|| leaders.create_join_token(Duration::from_secs(60), 1)).await?;
    let expired = insist(|| leaders.create_join_token(Duration::from_millis(1), 1)).await?;
    let directory = tempfile::tempdir()?;
    let storaged = |host: &str, token: &str| -> Result<Command> {
        let mut command = Command::new(dhtctl());
        command.args(["storaged", "--listen", &free_address()?, "--http", &free_address()?]);
        command
            .args(["--leaders", &playground.leaders()?.join(",")])
            .arg("--data-dir")
            .arg(directory.path().join(host));
        command.env("DHT_IDENTITY_DIR", directory.path().join(format!("{host}-identity"))).env("DHT_TOKEN", token);
        command.env("DHT_LOG", "error").stdin(Stdio::null()).stderr(Stdio::piped());
        Ok(command)
    };
    let mut joined = storaged("first", &token)?.spawn()?;
    let client = connect(playground).await?;
    let outcome = async {
        tokio::time::timeout(Duration::from_secs(30), async {
            while client.view().nodes.values().filter(|node| node.alive).count() < 4 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
        .context("the new host does not join")?;
        // The end of a token says whom the host should trust.
        let (start, end) = token.split_at(token.len() - 10);
        let misleading = [start, &end[4..8], &end[..4], &end[8..]].concat();
        let refusals =
            [("second", &token, "used"), ("third", &expired, "expired"), ("fourth", &misleading, "another cluster")];
        for (host, token, why) in refusals {
            let refused = storaged(host, token)?.output()?;
            let said = String::from_utf8_lossy(&refused.stderr).into_owned();
            ensure!(refused.status.code() == Some(DENIED) && said.contains(why), "{host}: {:?} {said}", refused.status);
        }
        // Its certificate and the one of its host: nothing is left with which it could return.
        let node = *client.view().nodes.keys().max().context("a node")?;
        let host = read_credentials(&directory.path().join("first-identity/host.json"))?;
        let host = host.certificate().and_then(|certificate| certificate.identity).context("an identity")?;
        for words in [format!("\"admit {host}\""), "the join token has been used".to_owned()] {
            await_condition(&format!("the audit log has {words}"), || {
                let logs = playground.of(Role::Viewleader)?.into_iter().map(|it| it.data_dir.join("audit.jsonl"));
                Ok(logs.flat_map(std::fs::read_to_string).any(|log| log.contains(&words)))
            })?;
        }
        for identity in [host, tls::Identity::Node(node)] {
            insist(|| leaders.revoke(&identity)).await?;
        }
        let revoked = run(playground, &format!("cert revoke node/{}", node.0))?;
        ensure!(String::from_utf8_lossy(&revoked.stderr).contains("cert rotate"), "{revoked:?}");
        tokio::time::timeout(Duration::from_secs(30), async {
            while client.view().nodes.get(&node).is_some_and(|node| node.alive) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
        .context("the revoked node is still a part of the cluster")
    };
    let outcome = outcome.await;
    joined.kill()?;
    joined.wait()?;
    outcome
}

/// Guards against a refusal that overtakes the call, so that the port looks dead.
#[test]
#[ignore = "slow"]
fn an_encrypted_port_is_always_named_as_such() -> Result<()> {
    let playground = Playground::start(&["--secure", "--leaders", "1", "--storage", "1"], &[("DHT_REPLICATION", "1")])?;
    for _ in 0..40 {
        e2e::dhtctl_commands::run_refused(&playground.leaders()?, "status", DENIED, &["encrypted"])?;
    }
    Ok(())
}
