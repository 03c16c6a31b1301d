//! How a client finds a cluster, while viewleaders are down, hang, or belong to another cluster.

use crate::fake_servers::*;
use client::{Client, Error, Leaders, Operation, Options, Order};
use std::time::Duration;
use tokio::sync::watch;
use types::{ClusterId, Condition, Epoch, ErrorCode};

async fn connect(addresses: &[String]) -> Result<Client, Error> {
    Client::connect(addresses, Options::default()).await
}

/// Guards against a dead or hanging viewleader at the start of the list that delays every client.
#[tokio::test]
async fn a_dead_or_hanging_viewleader_costs_little() {
    let node = storage_node(1, |_| written(1));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let leader = viewleader(&views);
    let (silent, _held) = silent_server().await;
    // If the viewleaders were asked one after the other, the silent one would use up the time.
    let options = Options { timeout: Duration::from_secs(2) };
    let client = Client::connect(&[silent, unused_address(), leader.address.clone()], options).await.unwrap();
    client.put("k", "v", Condition::None).await.unwrap();
}

/// Guards against errors that leave a person guessing.
#[tokio::test]
async fn a_useless_list_of_addresses_is_explained_in_one_line() {
    let unused = [unused_address(), unused_address()];
    let error = connect(&unused).await.unwrap_err();
    assert!(matches!(error, Error::NoViewleader { .. }), "{error}");
    let text = error.to_string();
    assert!(unused.iter().all(|address| text.contains(address)) && text.contains("refused"), "{text}");

    let other_service = storage_node(0, |_| Act::Silence).server;
    let error = connect(std::slice::from_ref(&other_service.address)).await.unwrap_err();
    assert_eq!(error, Error::NotAServer { address: other_service.address.clone() });

    let http = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = http.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        while let Ok((mut stream, _)) = http.accept().await {
            let mut preface = [0; 24];
            stream.read_exact(&mut preface).await.ok();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await.ok();
        }
    });
    let error = connect(std::slice::from_ref(&address)).await.unwrap_err();
    assert_eq!(error, Error::NotAServer { address });

    for list in [vec![], vec!["nonsense".to_owned()], vec!["a:b".to_owned()], vec![":1".to_owned()]] {
        let error = connect(&list).await.unwrap_err();
        assert!(matches!(error, Error::Usage(_)), "{error}");
    }
}

/// Guards against a refusal that is taken for the problem of a single viewleader and ends as "unavailable".
#[tokio::test]
async fn a_refused_operation_is_reported_with_its_reason() {
    let (views, _) = watch::channel(view(7, &[(1, "127.0.0.1:1")]));
    let leader = viewleader(&views);
    let leaders = Leaders::new(&[unused_address(), leader.address.clone()]).unwrap();
    let refusal = Error::NotDone { code: ErrorCode::Refused, message: "too few nodes".to_owned() };
    assert_eq!(leaders.operate(&Operation::PauseMoves).await, Err(refusal.clone()));
    assert_eq!(leaders.moves(Some(&Order::from(&Operation::PauseMoves))).await, Err(refusal));
    assert_eq!(leaders.moves(None).await.unwrap().epoch.0, 7);
}

/// Guards against requests that stop when the viewleaders do.
#[tokio::test]
async fn without_viewleaders_the_latest_view_is_used() {
    let node = storage_node(1, |_| written(1));
    let (views, _) = watch::channel(view(1, &[(1, node.address())]));
    let leader = viewleader(&views);
    let client = connect(std::slice::from_ref(&leader.address)).await.unwrap();
    leader.kill();
    for _ in 0..3 {
        client.put("k", "v", Condition::None).await.unwrap();
    }
}

/// Guards against a client that accepts only the addresses of viewleaders.
#[tokio::test]
async fn any_node_leads_to_the_viewleaders() {
    let (views, _) = watch::channel(view(4, &[]));
    let leader = viewleader(&views);
    let node = storage_node_with_view(&views, std::slice::from_ref(&leader.address), |_| written(1));
    views.send_replace(view(5, &[(1, node.address())]));
    let given = [node.address().to_owned()];
    connect(&given).await.unwrap().put("k", "v", Condition::None).await.unwrap();

    let leaders = Leaders::new(&given).unwrap();
    assert_eq!(leaders.status().await.unwrap().epoch, Epoch(5));
    let address = leader.address.clone();
    leader.kill();
    let error = leaders.status().await.unwrap_err();
    assert!(matches!(&error, Error::NoViewleader { addresses, .. } if *addresses == address), "{error}");
    assert_eq!(leaders.view().await.unwrap().epoch, Epoch(5));
}

/// Guards against a running client that misses a change because it has lost the viewleaders.
#[tokio::test]
async fn without_viewleaders_a_running_client_asks_storage_nodes() {
    let (views, _) = watch::channel(view(1, &[]));
    let node = storage_node_with_view(&views, &[], |_| written(1));
    let old_primary = storage_node(2, |_| refused(ErrorCode::NotPrimary));
    let nodes = [(1, old_primary.address()), (2, node.address())];
    let (leaders_view, _) = watch::channel(view(1, &nodes));
    let leader = viewleader(&leaders_view);
    let client = connect(std::slice::from_ref(&leader.address)).await.unwrap();
    leader.kill();
    views.send_replace(view(2, &[nodes[1], nodes[0]]));
    client.put("k", "v", Condition::None).await.unwrap();
    assert_eq!(client.view().epoch, Epoch(2));
}

/// Guards against a program that can't start while all viewleaders are down, and against a client that
/// connects to another cluster because that uses the remembered address now.
#[tokio::test]
async fn a_new_client_starts_from_remembered_storage_nodes_of_the_same_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let (views, _) = watch::channel(view(1, &[]));
    let nodes = [(); 2].map(|()| storage_node_with_view(&views, &[], |_| written(1)));
    let listed = view(3, &[(1, nodes[0].address()), (2, nodes[1].address())]);
    views.send_replace(listed.clone());
    let leader = viewleader(&views);
    let given = [leader.address.clone()];
    let start = || Leaders::new(&given).unwrap().remember_in(directory.path());
    start().view().await.unwrap();
    leader.kill();

    let client = Client::connect_through(start(), Options::default()).await.unwrap();
    client.put("k", "v", Condition::None).await.unwrap();

    let mut other_cluster = listed;
    other_cluster.cluster = ClusterId(8);
    views.send_replace(other_cluster);
    let error = Client::connect_through(start(), Options::default()).await.unwrap_err();
    assert!(matches!(error, Error::NoViewleader { .. }), "{error}");
}
