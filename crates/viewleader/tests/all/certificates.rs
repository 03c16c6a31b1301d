//! Encrypted clusters: storage nodes with the certificates of others, and servers that miss a change of the authority.

use crate::support::{Cluster, Node, await_audit_line, soon};
use daemon::identity_directory::IdentityDirectory;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tls::{Authority, Credentials, Identity, PrivateKey, now_s};
use tonic::transport::Channel;
use types::access::{Sender, Token, UserChange};
use types::{ClusterId, NodeId, Operation, Trust};
use wire::Connector;
use wire::connection::endpoint;
use wire::sender::signed;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_request::Request;
use wire::v1::identity_client::IdentityClient;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as FromNode;
use wire::v1::secure_request::Order;
use wire::v1::{self, SecurityStep};

/// Credentials in a cluster that also accepts plain connections, as those of the fake nodes.
fn credentials(authority: &Authority, identity: &Identity) -> Credentials {
    let file = authority.credentials(identity, Duration::from_secs(1000), now_s()).unwrap();
    let (trust, key, chain) = file.read().unwrap();
    let credentials = Credentials::default();
    credentials.install(Trust { accepts_plain: true, ..trust }, key, chain).unwrap();
    credentials
}

fn start_with_certificate(cluster: &mut Cluster, authority: &Authority) {
    let member = &mut cluster.members[0];
    member.config.environment.credentials = credentials(authority, &Identity::Viewleader(1));
    member.config.environment.host_identity.directory = Some(cluster.directory.path().join("identity"));
    member.start();
}

/// It is founded without encryption, so it goes on accepting plain connections.
async fn with_certificate_of(authority: &Authority) -> Cluster {
    let mut cluster = Cluster::started(1);
    cluster.leader().await;
    cluster.members[0].stop().await.unwrap();
    start_with_certificate(&mut cluster, authority);
    cluster
}

async fn connect(address: &str, credentials: &Credentials) -> Channel {
    Connector::new(None, credentials.clone()).connect(&endpoint(address).unwrap()).await.unwrap()
}

/// Guards against a new cluster that none of the existing certificates fits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_cluster_is_not_founded_without_its_authority() {
    let mut cluster = Cluster::new(1);
    start_with_certificate(&mut cluster, &Authority::create(ClusterId(7), now_s()).unwrap());
    assert!(matches!(cluster.members[0].ended().await, viewleader::Error::NoAuthority));
}

/// Guards against founders that refuse each other's certificates, and wait for a majority for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_founder_with_only_a_hosts_certificate_names_the_missing_authority() {
    let (mut cluster, authority) = (Cluster::new(3), Authority::create(ClusterId(7), now_s()).unwrap());
    for member in &mut cluster.members {
        member.config.environment.credentials = credentials(&authority, &Identity::Host("a".to_owned()));
        member.config.environment.host_identity.directory = Some(cluster.directory.path().join("identity"));
        member.start();
    }
    for member in &mut cluster.members {
        assert!(matches!(member.ended().await, viewleader::Error::NoAuthority));
    }
}

/// Guards against a storage node, or somebody with its certificate, who takes the place of another node, and against
/// such attempts that are missing in the audit log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_registers_only_as_itself() {
    let authority = Authority::create(ClusterId(7), now_s()).unwrap();
    let cluster = with_certificate_of(&authority).await;
    let address = cluster.members[0].config.advertise.clone();

    let (mut other, mut victim) = (Node::new(1).await, Node::new(2).await);
    let (_other, _victim) = (other.join(&cluster).await, victim.join(&cluster).await);
    let again = v1::Register { incarnation: 2, boot_nonce: 3, ..victim.register.clone() };
    let register_with = async |identity: Identity| {
        let channel = connect(&address, &credentials(&authority, &identity)).await;
        let first = v1::NodeMessage { message: Some(FromNode::Register(again.clone())) };
        let mut session = LeadersClient::new(channel).session(tokio_stream::iter([first])).await.unwrap().into_inner();
        soon("an answer", session.message()).await.unwrap().unwrap().message.unwrap()
    };
    match register_with(Identity::Node(NodeId(other.register.node))).await {
        ToNode::Refused(error) => assert!(error.message.contains("certificate"), "{error:?}"),
        accepted => panic!("{accepted:?}"),
    }
    let accepted = soon("the silence of the last start", async {
        loop {
            match register_with(Identity::Node(NodeId(victim.register.node))).await {
                ToNode::Refused(error) if error.message.contains("still heard") => {}
                answer => return answer,
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    assert!(matches!(accepted, ToNode::Registered(_)), "{accepted:?}");
    await_audit_line(&cluster.data_dir(0), "can't register as").await;

    let revoked = credentials(&authority, &Identity::Node(NodeId(9)));
    let own = &cluster.members[0].config.environment.credentials;
    let (trust, key, chain) = own.to_file().unwrap().read().unwrap();
    own.install(Trust { revoked: [("node/9".to_owned(), now_s())].into(), ..trust }, key, chain).unwrap();
    let _refused = Connector::new(None, revoked).stream(&address).await;
    await_audit_line(&cluster.data_dir(0), "certificate was revoked").await;
}

/// Guards against a new authority that locks out a server that was down while the others got their certificates, and
/// against a certificate that expires without a warning.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_authority_waits_for_servers_that_are_down() {
    let cluster = Cluster::started(1);
    let mut node = Node::new(1).await;
    let session = node.join(&cluster).await;
    let mut client = IdentityClient::new(connect(&cluster.members[0].config.advertise, &Credentials::default()).await);
    let mut secure = async |order| client.secure(v1::SecureRequest { order: Some(order) }).await.unwrap().into_inner();
    let public_key = PrivateKey::generate().unwrap().public_key().to_vec().into();
    let begun = secure(Order::Begin(v1::FollowRequest { public_key })).await;
    assert_eq!(begun.error, None);
    let added = secure(Order::Step(SecurityStep::AddAuthority.into())).await;
    assert_eq!(added.error, None);

    let mut use_new = async || {
        let reply = secure(Order::Step(SecurityStep::UseNewAuthority.into())).await;
        reply.error.expect("it is too early").message
    };
    let early = use_new().await;
    assert!(early.contains("n1"), "{early}");
    let alarms = async || cluster.members[0].client().status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
    assert!(!alarms().await.concat().contains("certificate"));
    let certificate_expires_s = now_s() + 5 * 3600 + 1800;
    let heartbeat = v1::Heartbeat { trust_generation: added.generation, certificate_expires_s, ..Default::default() };
    session.send(FromNode::Heartbeat(heartbeat)).await;
    soon("the next step waits only for clients", async {
        while !use_new().await.contains("clients") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    assert!(alarms().await.concat().contains("the certificate of n1 was not renewed and expires in 5 h"));
}

/// Guards against a storage node that gets a user's certificate, and so stays in the cluster after its own is revoked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_go_only_to_their_holders() {
    let authority = Authority::create(ClusterId(7), now_s()).unwrap();
    let cluster = founded_by(&authority);
    let member = &cluster.members[0];
    let gets_certificate = async |identity, sender| {
        let channel = connect(&member.config.advertise, &credentials(&authority, &identity)).await;
        let public_key = PrivateKey::generate().unwrap().public_key().to_vec().into();
        let request = signed(&sender, v1::FollowRequest { public_key });
        let mut updates = IdentityClient::new(channel).follow(request).await.unwrap().into_inner();
        !soon("credentials", updates.message()).await.unwrap().unwrap().certificates.is_empty()
    };
    assert!(gets_certificate(Identity::User("admin".into()), Sender::Unnamed).await);
    assert!(!gets_certificate(Identity::Node(NodeId(1)), Sender::User("admin".into())).await);
}

/// Guards against an authority that expires without a warning, which would stop the whole cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_authority_raises_an_alarm() {
    let authority = Authority::create(ClusterId(7), now_s() - (10 * 365 - 30) * 24 * 3600).unwrap();
    let cluster = founded_by(&authority);
    let admin = credentials(&authority, &Identity::User("admin".into()));
    let mut client = LeadersClient::new(connect(&cluster.members[0].config.advertise, &admin).await);
    soon("the alarm", async {
        while !client
            .status(v1::StatusRequest {})
            .await
            .unwrap()
            .into_inner()
            .alarms
            .concat()
            .contains("authority expires")
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// Guards against a viewleader with a wrong clock that signs certificates which the right clocks refuse, for a user or for
/// itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_from_a_wrong_clock_are_valid_now() {
    const WRONG_BY: Duration = Duration::from_secs(200 * 24 * 3600);
    let authority = Authority::create(ClusterId(7), now_s()).unwrap();
    let clocks: [fn() -> SystemTime; 2] = [|| SystemTime::now() + WRONG_BY, || SystemTime::now() - WRONG_BY];
    for clock in clocks {
        let mut cluster = Cluster::new(1);
        cluster.members[0].config.environment.wall_clock = Arc::new(clock);
        let cluster = found(cluster, &authority);
        let member = &cluster.members[0].config;
        let admin = credentials(&authority, &Identity::User("admin".into()));
        let (connector, addresses) = (Connector::new(None, admin.clone()), [member.advertise.clone()]);
        soon("new certificates", async {
            while wire::credentials::renew(&connector, &Sender::Unnamed, &addresses, 1).await.is_err()
                || member.environment.credentials.generation() == 0
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        // Both sides check the new certificate of the other by the clock of this machine.
        LeadersClient::new(connect(&member.advertise, &admin).await).status(v1::StatusRequest {}).await.unwrap();
    }
}

/// Starts a viewleader that has the authority's key.
fn founded_by(authority: &Authority) -> Cluster {
    found(Cluster::new(1), authority)
}

fn found(mut cluster: Cluster, authority: &Authority) -> Cluster {
    let identity = IdentityDirectory::new(Some(cluster.directory.path().join("identity"))).unwrap();
    identity.write_authority(authority).unwrap();
    let member = &mut cluster.members[0];
    member.config.environment.credentials = credentials(authority, &Identity::Viewleader(1));
    member.config.environment.host_identity.directory = Some(identity.path().to_owned());
    member.start();
    cluster
}

fn add_operator(name: &str, secret: u8) -> v1::OperateRequest {
    let (permissions, token) = ("operate".parse().unwrap(), Some(Token::from_random([secret; 24]).hash()));
    (&Operation::ChangeUser(UserChange::Add { name: name.into(), permissions, token })).into()
}

/// Starts an encrypted viewleader whose only user is the operator root, and connects with a certificate for `identity`.
async fn closed_cluster(identity: Identity) -> (Cluster, Channel) {
    let authority = Authority::create(ClusterId(7), now_s()).unwrap();
    let cluster = with_certificate_of(&authority).await;
    let member = &cluster.members[cluster.leader().await];
    assert_eq!(member.client().operate(add_operator("root", 1)).await.unwrap().into_inner().error, None);
    let channel = connect(&member.config.advertise, &credentials(&authority, &identity)).await;
    (cluster, channel)
}

/// Guards against an anonymous client who fills a server's memory with requests, or with their refusals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_clients_may_send_only_a_little() {
    let (_cluster, channel) = closed_cluster(Identity::User("removed".into())).await;
    let all_answered = async |request: Request, count: usize| {
        let requests = vec![v1::CoordinationRequest { number: 1, request: Some(request) }; count];
        let mut client = CoordinationClient::new(channel.clone());
        let mut replies = client.coordinate(tokio_stream::iter(requests)).await.unwrap().into_inner();
        let mut answered = 0;
        while let Ok(Some(_)) = soon("a reply", replies.message()).await {
            answered += 1;
        }
        answered == count
    };
    let long_name = Request::Observe(v1::ObserveLock { name: "x".repeat(1000) });
    let long_list = Request::Keep(v1::KeepLeases { leases: vec![1; 100] });
    for request in [long_name, long_list] {
        assert!(all_answered(request.clone(), 2).await);
        assert!(!all_answered(request, 10).await);
    }
}

/// Guards against a storage node that adds an operator or creates a join token, and so outlasts its own revocation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_nodes_cannot_grant_access() {
    let (cluster, channel) = closed_cluster(Identity::Node(NodeId(1))).await;
    let (mut leaders, mut identity) = (LeadersClient::new(channel.clone()), IdentityClient::new(channel));
    for sender in [Sender::Unnamed, Sender::User("root".into()), Sender::Token(Token::from_random([1; 24]))] {
        let order = Some(Order::CreateToken(v1::CreateToken { ttl_ms: 1000, uses: 1 }));
        for status in [
            leaders.operate(signed(&sender, add_operator("eve", 2))).await.unwrap_err(),
            leaders.remove_member(signed(&sender, v1::RemoveMemberRequest { member: 9 })).await.unwrap_err(),
            identity.secure(signed(&sender, v1::SecureRequest { order })).await.unwrap_err(),
        ] {
            assert_eq!(status.code(), tonic::Code::PermissionDenied, "{sender:?}");
        }
        // Nodes pass on other orders, for view changes over HTTP.
        let pause = signed(&sender, v1::OperateRequest::from(&Operation::PauseMoves));
        assert_eq!(leaders.operate(pause).await.unwrap().into_inner().error, None);
    }
    await_audit_line(&cluster.data_dir(0), "a storage node may not change users").await;
}
