//! What goes wrong in a run.

use crate::network::{Host, Network};
use crate::servers::{Cluster, NODES, VIEWLEADERS};
use crate::world::World;
use tokio::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// A client can't reach a storage node.
    CutFromNode,
    /// A client can't reach the leading viewleader, for longer than its leases last.
    CutFromLeader,
    /// A client's requests arrive, but for a moment no answers do. Then its connections break.
    LostAnswers,
    /// To all others, it looks as if the process had ended and started again.
    KillNode,
    KillLeader,
    /// The leader is cut from all others, and doesn't know it at first.
    IsolateLeader,
    IsolateNode,
    /// A client reaches nothing, for longer than most leases last.
    IsolateClient,
    /// The same, for longer than a watch may take to notice it. One node's answers stop a moment before the others.
    Outage,
    /// A client reaches only one node, and that node reaches no other server.
    Island,
    /// Two viewleaders or two nodes are down.
    LoseMajority,
}

/// What faults happen to.
#[derive(Clone)]
pub(crate) struct Weather {
    pub(crate) world: World,
    pub(crate) network: Network,
    pub(crate) cluster: Cluster,
    pub(crate) clients: Vec<Host>,
}

fn servers() -> Vec<Host> {
    [VIEWLEADERS, NODES].concat()
}

/// All that a client may connect to.
fn entrances() -> Vec<Host> {
    [servers(), vec!["door"]].concat()
}

impl Weather {
    /// One of these faults after the other.
    pub(crate) async fn until(&self, end: Instant, faults: &[Fault]) {
        loop {
            self.world.pause(1500, 3000).await;
            if Instant::now() >= end {
                return;
            }
            self.cause(self.world.pick(faults)).await;
        }
    }

    /// Returns when the fault is over.
    pub(crate) async fn cause(&self, fault: Fault) {
        let Weather { world, network, cluster, clients } = self;
        let (client, node, leader) = (world.pick(clients), world.pick(&NODES), cluster.leader());
        let everyone = [servers(), clients.clone()].concat();
        world.count("faults");
        world.note(format_args!("{fault:?} begins (client {client}, node {node}, leader {leader})"));
        match fault {
            Fault::CutFromNode => self.cut(&[client], &[node], 500, 6000).await,
            Fault::CutFromLeader => self.cut(&[client], &[leader], 7000, 9000).await,
            Fault::LostAnswers => {
                let set = |is_cut| entrances().iter().for_each(|server| network.set_cut(server, client, is_cut));
                set(true);
                world.pause(20, 350).await;
                network.reset(client);
                set(false);
            }
            Fault::KillNode => self.kill(&[node], 300, 3000).await,
            Fault::KillLeader => self.kill(&[leader], 300, 3000).await,
            Fault::IsolateLeader => self.cut(&[leader], &everyone, 500, 4000).await,
            Fault::IsolateNode => self.cut(&[node], &everyone, 500, 4000).await,
            Fault::IsolateClient => self.cut(&[client], &entrances(), 500, 8000).await,
            Fault::Outage => {
                network.set_cut(node, client, true);
                world.pause(100, 200).await;
                self.cut(&[client], &entrances(), 7000, 8000).await;
            }
            Fault::Island => {
                let others = Vec::from_iter(servers().into_iter().filter(|server| *server != node));
                self.cut(&[client, node], &others, 8000, 12_000).await;
            }
            Fault::LoseMajority => self.kill(&world.pick(&[VIEWLEADERS, NODES])[1..], 1000, 8000).await,
        }
        world.note(format_args!("{fault:?} is over"));
    }

    async fn cut(&self, these: &[Host], those: &[Host], least_ms: u64, most_ms: u64) {
        let set = |is_cut| {
            for (this, that) in these.iter().flat_map(|this| those.iter().map(move |that| (*this, *that))) {
                self.network.set_cut(this, that, is_cut && this != that);
                self.network.set_cut(that, this, is_cut && this != that);
            }
        };
        set(true);
        self.world.pause(least_ms, most_ms).await;
        set(false);
    }

    async fn kill(&self, hosts: &[Host], least_ms: u64, most_ms: u64) {
        hosts.iter().for_each(|host| self.network.set_down(host, true));
        self.world.pause(least_ms, most_ms).await;
        hosts.iter().for_each(|host| self.network.set_down(host, false));
    }
}
