//! Who gets a connection to whom, and for how long.

use std::io;
use std::time::Duration;
use tls::{Authority, Credentials, Expected, Identity, JoinToken, Peer, PrivateKey, Protocol, Request, Stream, now_s};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use types::{ClusterId, NodeId, Trust};

const LONG: Duration = Duration::from_secs(1000);
/// Only failing tests wait for so long.
const PATIENCE: Duration = Duration::from_secs(10);

fn authority() -> Authority {
    Authority::create(ClusterId(7), now_s()).unwrap()
}

fn trust(authorities: &[&Authority]) -> Trust {
    let authorities = authorities.iter().map(|authority| authority.certificate().to_vec().into()).collect();
    Trust { authorities, ..Trust::default() }
}

/// Credentials from `authority` for somebody who trusts it.
fn credentials(authority: &Authority, identity: &Identity, valid: Duration) -> Credentials {
    let credentials = Credentials::default();
    install(&credentials, trust(&[authority]), authority, identity, valid);
    credentials
}

fn install(credentials: &Credentials, trust: Trust, signer: &Authority, identity: &Identity, valid: Duration) {
    let key = PrivateKey::generate().unwrap();
    let request = Request { identity, public_key: key.public_key(), hosts: &["localhost".to_owned()], valid };
    let chain = vec![signer.sign(&request, now_s()).unwrap().into(), signer.certificate().to_vec().into()];
    credentials.install(trust, key, chain).unwrap();
}

fn node(number: u64) -> Identity {
    Identity::Node(NodeId(number))
}

/// Reads from a connection that should end, and returns why it did.
async fn end_of(mut stream: Stream<DuplexStream>) -> io::ErrorKind {
    let read = tokio::time::timeout(PATIENCE, stream.read_u8()).await;
    read.expect("the connection ends").unwrap_err().kind()
}

type Connected = (Stream<DuplexStream>, Stream<DuplexStream>);

/// Connects, and sends a byte in both directions: with TLS 1.3, a client hears only then that it was refused.
async fn connect(server: &Credentials, client: &Credentials, expected: Expected) -> io::Result<Connected> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let accepting = async {
        let mut stream = server.accept(far, Protocol::Http2).await?;
        stream.read_u8().await?;
        stream.write_all(b"b").await?;
        stream.flush().await?;
        Ok::<_, io::Error>(stream)
    };
    let connecting = async {
        let mut stream = client.connect(near, &expected).await?;
        stream.write_all(b"a").await?;
        stream.flush().await?;
        stream.read_u8().await?;
        Ok::<_, io::Error>(stream)
    };
    let (accepted, connected) = tokio::join!(accepting, connecting);
    // The client's error says more.
    let connected = connected?;
    Ok((accepted?, connected))
}

/// Guards against servers that can't be told apart, or clients that are taken for somebody else.
#[tokio::test]
async fn both_sides_know_each_other() {
    let authority = authority();
    let (server, client) = (credentials(&authority, &node(1), LONG), credentials(&authority, &node(2), LONG));
    let (accepted, connected) = connect(&server, &client, Expected::Exactly(node(1))).await.unwrap();
    assert_eq!((accepted.peer().identity(), connected.peer().identity()), (Some(&node(2)), Some(&node(1))));
    assert!(connect(&server, &client, Expected::Exactly(node(3))).await.is_err(), "another server than expected");
    assert!(connect(&server, &client, Expected::Viewleader).await.is_err(), "a node gets the secrets of viewleaders");
    let viewleader = credentials(&authority, &Identity::Viewleader(1), LONG);
    connect(&viewleader, &client, Expected::Viewleader).await.unwrap();
    let user = credentials(&authority, &Identity::User("ann".into()), LONG);
    connect(&server, &user, Expected::Server).await.unwrap();
    assert!(connect(&user, &client, Expected::Server).await.is_err(), "a user can't be a server");
}

/// Guards against certificates of somebody else's authority, and against expired ones.
#[tokio::test]
async fn foreign_and_expired_certificates_are_refused() {
    let (ours, theirs) = (authority(), authority());
    let (server, expired) = (credentials(&ours, &node(1), LONG), credentials(&ours, &node(2), Duration::ZERO));
    let foreign = Credentials::default();
    // It trusts our authority, so only the server can refuse.
    install(&foreign, trust(&[&ours]), &theirs, &node(2), LONG);
    assert!(connect(&server, &foreign, Expected::Server).await.is_err());
    assert!(connect(&foreign, &server, Expected::Server).await.is_err());
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let refused = connect(&server, &expired, Expected::Server).await.unwrap_err().to_string();
    assert!(refused.to_lowercase().contains("expired"), "{refused}");
    assert!(connect(&expired, &server, Expected::Server).await.is_err());
}

/// Guards against a host that gives its token to somebody else's cluster.
#[tokio::test]
async fn a_token_leads_only_to_its_own_cluster() {
    let (ours, theirs) = (authority(), authority());
    let token = JoinToken::create(ours.certificate()).unwrap();
    let joining = Credentials::pinned(token.authority()).unwrap();
    let (server, impostor) = (credentials(&ours, &node(1), LONG), credentials(&theirs, &node(1), LONG));
    let (accepted, _connected) = connect(&server, &joining, Expected::Server).await.unwrap();
    assert_eq!(accepted.peer(), &Peer::Anonymous);
    assert!(connect(&impostor, &joining, Expected::Server).await.is_err());
}

/// Guards against somebody who was locked out, but goes on using an open connection.
#[tokio::test]
async fn open_connections_end_with_the_trust() {
    let authority = authority();
    let server = credentials(&authority, &node(1), LONG);
    let revoked = credentials(&authority, &node(2), LONG);
    let other = credentials(&authority, &node(3), LONG);
    let (accepted, _kept) = connect(&server, &revoked, Expected::Server).await.unwrap();
    let (mut only_written, _listener) = connect(&server, &revoked, Expected::Server).await.unwrap();
    let (mut others, mut kept) = connect(&server, &other, Expected::Server).await.unwrap();
    let reading = tokio::spawn(end_of(accepted));
    tokio::task::yield_now().await;
    let trust = Trust { revoked: [("node/2".to_owned(), now_s())].into(), ..trust(&[&authority]) };
    install(&server, trust, &authority, &node(1), LONG);
    assert_eq!(reading.await.unwrap(), io::ErrorKind::ConnectionAborted);
    assert!(only_written.write(b"secret").await.is_err(), "the server need not read to notice");
    assert!(only_written.write_vectored(&[io::IoSlice::new(b"secret")]).await.is_err());
    assert!(connect(&server, &revoked, Expected::Server).await.is_err(), "on a new connection, too");
    kept.write_all(b"c").await.unwrap();
    kept.flush().await.unwrap();
    assert_eq!(others.read_u8().await.unwrap(), b'c', "nobody else is affected");
}

/// Guards against a certificate that is good for ever, if only the connection lasts.
#[tokio::test]
async fn open_connections_end_when_the_certificate_expires() {
    let authority = authority();
    let (server, client) =
        (credentials(&authority, &node(1), LONG), credentials(&authority, &node(2), Duration::from_secs(1)));
    let (accepted, _connected) = connect(&server, &client, Expected::Server).await.unwrap();
    assert_eq!(end_of(accepted).await, io::ErrorKind::ConnectionAborted);
}

/// Guards against a new authority that locks out those who still have a certificate from the old one.
#[tokio::test]
async fn the_authority_can_be_replaced_step_by_step() {
    let (old, new) = (authority(), authority());
    let (server, client) = (credentials(&old, &node(1), LONG), credentials(&old, &node(2), LONG));
    let (accepted, _connected) = connect(&server, &client, Expected::Server).await.unwrap();
    for credentials in [&server, &client] {
        install(credentials, trust(&[&old, &new]), &old, &node(1), LONG);
    }
    install(&server, trust(&[&old, &new]), &new, &node(1), LONG);
    connect(&server, &client, Expected::Server).await.unwrap();
    install(&client, trust(&[&old, &new]), &new, &node(2), LONG);
    install(&server, trust(&[&new]), &new, &node(1), LONG);
    connect(&server, &client, Expected::Server).await.unwrap();
    assert_eq!(end_of(accepted).await, io::ErrorKind::ConnectionAborted, "its certificate was from the old authority");
}

/// Guards against connections without encryption that survive in a cluster that now demands it.
#[tokio::test]
async fn plain_connections_end_when_encryption_is_demanded() {
    let server = Credentials::default();
    let (_near, far) = tokio::io::duplex(64);
    let plain = server.plain(far);
    let authority = authority();
    install(&server, Trust { accepts_plain: true, ..trust(&[&authority]) }, &authority, &node(1), LONG);
    assert!(server.accepts_plain());
    let reading = tokio::spawn(end_of(plain));
    tokio::task::yield_now().await;
    assert!(!reading.is_finished());
    install(&server, trust(&[&authority]), &authority, &node(1), LONG);
    assert_eq!(reading.await.unwrap(), io::ErrorKind::ConnectionAborted);
    assert!(!server.accepts_plain());
}

/// Guards against judging certificates by the machine's clock although the cluster knows better, and against accepting one that
/// may be outside its validity.
#[tokio::test]
async fn certificates_are_judged_by_the_agreed_time() {
    const DAY_S: u64 = 24 * 3600;
    let (authority, today_s) = (authority(), now_s());
    let (yesterday_s, tomorrow_s) = (today_s - DAY_S, today_s + DAY_S);
    let client = credentials(&authority, &node(2), LONG);
    for (time_s, is_accepted) in [
        (today_s..=today_s + 10, true),
        (yesterday_s..=yesterday_s, false),
        (tomorrow_s..=tomorrow_s, false),
        (yesterday_s..=today_s, false),
        (today_s..=tomorrow_s, false),
    ] {
        let (server, told_s) = (credentials(&authority, &node(1), LONG), time_s.clone());
        server.set_clock(move || told_s.clone().into());
        assert_eq!(connect(&server, &client, Expected::Server).await.is_ok(), is_accepted, "{time_s:?}");
    }
    // The client's certificate has expired only by the clock of the server's machine.
    let server = credentials(&authority, &node(1), LONG);
    server.set_clock(move || (today_s - 60..=today_s - 60).into());
    let expired = credentials(&authority, &node(2), Duration::ZERO);
    let (mut accepted, mut connected) = connect(&server, &expired, Expected::Server).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2100)).await;
    connected.write_all(b"c").await.unwrap();
    connected.flush().await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), b'c');
}

/// Guards against a cluster that cuts its own connections when all clocks jump, and against a jump that delays a revocation.
#[tokio::test]
async fn a_renewal_ends_no_connection_whose_certificate_may_be_valid() {
    const DAY_S: u64 = 24 * 3600;
    let (old, new, today_s) = (authority(), authority(), now_s());
    let (yesterday_s, tomorrow_s) = (today_s - DAY_S, today_s + DAY_S);
    let revoked = Trust { revoked: [("node/2".to_owned(), tomorrow_s)].into(), ..trust(&[&old]) };
    let trusts = [(trust(&[&old]), true), (trust(&[&old, &new]), true), (trust(&[&new]), false), (revoked, false)];
    for (possible_s, has_expired) in [
        (today_s..=today_s, false),
        (yesterday_s..=yesterday_s, false),
        (yesterday_s..=today_s, false),
        (today_s..=tomorrow_s, false),
        (tomorrow_s..=tomorrow_s, true),
    ] {
        for ((trust, is_trusted), keeps_certificate) in trusts.iter().flat_map(|it| [(it, true), (it, false)]) {
            let (holder, other) = (credentials(&old, &node(1), LONG), credentials(&old, &node(2), LONG));
            let (mut accepted, _first) = connect(&holder, &other, Expected::Server).await.unwrap();
            let (_second, mut connected) = connect(&other, &holder, Expected::Server).await.unwrap();
            let told_s = possible_s.clone();
            holder.set_clock(move || told_s.clone().into());
            match keeps_certificate {
                true => install(&holder, trust.clone(), &old, &node(1), LONG),
                false => holder.install_trust(trust.clone()).unwrap(),
            }
            let are_open = [accepted.write(b"c").await.is_ok(), connected.write(b"c").await.is_ok()];
            assert_eq!(are_open, [*is_trusted && !has_expired; 2], "today is {today_s}, the time {possible_s:?}");
        }
    }
}

/// Guards against a server that can't correct its idea of the time, because by it, nobody has a valid certificate.
#[tokio::test]
async fn a_server_that_is_cut_off_also_judges_servers_by_its_own_clock() {
    let (authority, today_s) = (authority(), now_s());
    for wrong_s in [today_s - 24 * 3600, today_s + 24 * 3600] {
        for (identity, own_s, is_accepted) in [
            (node(2), today_s, true),
            (node(2), today_s + 24 * 3600, false),
            (Identity::User("ada".into()), today_s, false),
        ] {
            let (server, client) = (credentials(&authority, &node(1), LONG), credentials(&authority, &identity, LONG));
            server.set_clock(move || tls::KnownTime { possible_s: wrong_s..=wrong_s, cut_off_s: Some(own_s) });
            assert_eq!(connect(&server, &client, Expected::Server).await.is_ok(), is_accepted, "{identity} at {own_s}");
        }
    }
}

/// Guards against a server that starts with a clock that is behind, and then refuses all servers or accepts expired certificates.
#[tokio::test]
async fn a_server_whose_clock_is_behind_reaches_other_servers() {
    const DAY_S: u64 = 24 * 3600;
    let (authority, today_s) = (authority(), now_s());
    let issued = |identity: &Identity, days_ago: u64| {
        let file = authority.credentials(identity, Duration::from_secs(7 * DAY_S), today_s - days_ago * DAY_S);
        let credentials = Credentials::default();
        credentials.install_file(&file.unwrap()).unwrap();
        credentials
    };
    let server = issued(&node(1), 2);
    server.set_clock(|| tls::KnownTime { possible_s: 0..=0, cut_off_s: Some(0) });
    for (identity, days_ago, is_accepted) in
        [(node(2), 0, true), (node(2), 5, true), (node(2), 10, false), (Identity::User("ada".into()), 0, false)]
    {
        let connected = connect(&server, &issued(&identity, days_ago), Expected::Server).await;
        assert_eq!(connected.is_ok(), is_accepted, "{identity}, issued {days_ago} days ago");
    }
}

/// Guards against a server that stays locked out after its clock was set forward, and against giving up a valid certificate.
#[test]
fn the_hosts_certificate_replaces_only_an_expired_one() {
    let (authority, host) = (authority(), Identity::Host("3f".into()));
    let file = authority.credentials(&host, 10 * LONG, now_s()).unwrap();
    for (later, shown) in [(LONG / 2, node(1)), (2 * LONG, host), (20 * LONG, node(1))] {
        let server = Credentials::default();
        install(&server, Trust { generation: 5, ..trust(&[&authority]) }, &authority, &node(1), LONG);
        let time_s = now_s() + later.as_secs();
        server.set_clock(move || (time_s..=time_s).into());
        assert_eq!(server.replace_expired(&file).is_err(), later > 10 * LONG, "after {later:?}");
        assert_eq!((server.identity(), server.generation()), (Some(shown), 5), "after {later:?}");
    }
}

/// Guards against the cluster's own connections falling back to the version that etcd's old clients need.
#[tokio::test]
async fn a_server_of_the_cluster_refuses_tls_1_2() {
    let server = credentials(&authority(), &node(1), LONG);
    let old = crate::old_client();
    let old = old.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
    let (near, far) = tokio::io::duplex(1 << 16);
    let connecting =
        tokio_rustls::TlsConnector::from(std::sync::Arc::new(old)).connect("localhost".try_into().unwrap(), near);
    let refusal = tokio::join!(server.accept(far, Protocol::Http2), connecting).1.unwrap_err().to_string();
    assert!(refusal.contains("ProtocolVersion"), "{refusal}");
}
