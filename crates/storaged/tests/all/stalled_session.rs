//! A session whose packets are held up, while no new connection gets through.

use crate::support::leaders::FakeLeaders;
use crate::support::nodes::TestNode;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::NodeId;
use wire::timing::SESSION_SILENCE_MAX;
use wire::v1::node_message::Message as Up;

/// While it `is_stalled`, it passes nothing on. From the first stall on, it closes new connections.
async fn proxy(listener: TcpListener, server: String, is_stalled: watch::Receiver<bool>) {
    while let Ok((mut caller, _)) = listener.accept().await {
        if is_stalled.has_changed().unwrap_or(true) {
            continue;
        }
        let (mut server, mut is_stalled) = (TcpStream::connect(&server).await.unwrap(), is_stalled.clone());
        tokio::spawn(async move {
            let mut copying = std::pin::pin!(tokio::io::copy_bidirectional(&mut caller, &mut server));
            while is_stalled.wait_for(|is_stalled| !is_stalled).await.is_ok() {
                tokio::select! {
                    _ = &mut copying => return,
                    _ = is_stalled.changed() => {}
                }
            }
        });
    }
}

/// P107 (replacements). Guards against a node that gives up its only way to the leader after a few lost packets, and against
/// one that stays with a silent viewleader.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_session_is_kept_until_another_one_works() {
    let (leaders, directory) = (FakeLeaders::new(1, 2), tempfile::tempdir().unwrap());
    let (listener, spare) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let addresses = [&listener, &spare].map(|listener| listener.local_addr().unwrap().to_string());
    let (stall, is_stalled) = watch::channel(false);
    tokio::spawn(proxy(listener, leaders.serve().await.0, is_stalled));
    let mut node = TestNode::start(directory.path(), &addresses);
    let hears_of_a_change = async || {
        leaders.depose(NodeId(1));
        let epoch = leaders.view().epoch.0;
        leaders.heard(|message| matches!(message, Up::Heartbeat(heartbeat) if heartbeat.epoch >= epoch)).await;
    };
    let story = async {
        leaders.view_with(|view| view.has_map()).await;
        hears_of_a_change().await;
        stall.send_replace(true);
        // Long enough to count as silence. Nothing that the node does meanwhile could be waited for.
        sleep(2 * SESSION_SILENCE_MAX).await;
        stall.send_replace(false);
        hears_of_a_change().await;
        stall.send_replace(true);
        leaders.serve_on(spare);
        hears_of_a_change().await;
    };
    node.run_until(timeout(Duration::from_secs(30), story)).await.unwrap();
}
