//! P39 (an address is no identity): a group that starts at other addresses, on simulated time.

use crate::support::client_history::last_view;
use crate::support::register;
use crate::support::simulated_group::{self, Deafness, MEMBERS, address, channel};
use crate::support::turmoil_network::Random;
use futures::future::{join_all, select_all};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::View;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message::Register;

const NEW_HOSTS: [&str; 3] = ["w1", "w2", "w3"];
const OLD_NODE: &str = "original:7100";
const PATIENCE: Duration = Duration::from_secs(60);

/// Guards against an old address that is in the log, but not applied yet when the new leader forgets addresses.
#[test]
fn a_moved_group_forgets_an_address_however_far_its_registration_had_come() {
    let views: Vec<_> = (0..150).step_by(10).map(|ms| (ms, view_after_move(Duration::from_millis(ms)))).collect();
    for (ms, view) in &views {
        assert!(view.nodes.values().all(|node| node.address != OLD_NODE), "moved {ms} ms after the registration");
    }
    let (first, last) = (&views[0].1, &views[views.len() - 1].1);
    assert_eq!((first.nodes.len(), last.nodes.len()), (0, 1), "the moves must span the whole registration");
}

/// All members crash `after` a node has begun to register, and start on other hosts.
fn view_after_move(after: Duration) -> View {
    let (directory, random) = (simulated_group::directory(), Random::new(0));
    let mut sim = simulated_group::start(3, &random, directory.path(), &Deafness::default());
    sim.client("node", async move {
        timeout(PATIENCE, newest_view(MEMBERS)).await?;
        sleep(Duration::from_secs(1)).await;
        let sessions = simulated_group::members().into_iter().map(|mut member| async move {
            let first = v1::NodeMessage { message: Some(Register(register(1, OLD_NODE))) };
            member.session(futures::StreamExt::chain(futures::stream::iter([first]), futures::stream::pending())).await
        });
        let open = tokio::task::spawn_local(join_all(sessions));
        sleep(after).await;
        open.abort();
        Ok(())
    });
    sim.run().unwrap();

    simulated_group::move_to(&mut sim, NEW_HOSTS, &random, directory.path());
    let seen = Rc::new(RefCell::new(None));
    let view = seen.clone();
    sim.client("judge", async move {
        view.replace(Some(timeout(PATIENCE, newest_view(NEW_HOSTS)).await?));
        Ok(())
    });
    sim.run().unwrap();
    seen.take().unwrap()
}

async fn newest_view(hosts: [&str; 3]) -> View {
    select_all(hosts.map(|host| Box::pin(last_view(LeadersClient::new(channel(&address(host))))))).await.0
}
