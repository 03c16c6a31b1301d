//! Several nodes with a directory each.

use super::leaders::FakeLeaders;
use super::nodes::{Asker, TestNode, config};
use storaged::Config;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use types::NodeId;

pub(crate) struct TestCluster {
    pub(crate) leaders: FakeLeaders,
    pub(crate) stop_leaders: CancellationToken,
    pub(crate) directories: Vec<TempDir>,
    pub(crate) nodes: Vec<Option<TestNode>>,
    addresses: Vec<String>,
    configure: Box<dyn Fn(usize, Config) -> Config + Send + Sync>,
}

impl TestCluster {
    /// Starts `count` nodes, and waits for the first partition map.
    pub(crate) async fn start(count: usize, partitions: u32) -> TestCluster {
        TestCluster::start_with(FakeLeaders::new(count, partitions), count, |_, config| config).await
    }

    /// As [`TestCluster::start`], with other settings. Nodes are counted from 0.
    pub(crate) async fn start_with(
        leaders: FakeLeaders,
        count: usize,
        configure: impl Fn(usize, Config) -> Config + Send + Sync + 'static,
    ) -> TestCluster {
        let (address, stop_leaders) = leaders.serve().await;
        let (mut directories, mut nodes) = (Vec::new(), Vec::new());
        // One after the other, so that node 1 has the first directory.
        for registered in 1..=count {
            let directory = tempfile::tempdir().unwrap();
            let config = configure(registered - 1, config(directory.path(), std::slice::from_ref(&address)));
            let mut node = TestNode::start_with(config);
            node.run_until(leaders.view_with(|view| view.nodes.len() == registered)).await;
            nodes.push(Some(node));
            directories.push(directory);
        }
        leaders.view_with(|view| view.has_map()).await;
        let (addresses, configure) = (vec![address], Box::new(configure));
        TestCluster { leaders, stop_leaders, directories, nodes, addresses, configure }
    }

    /// Where the viewleaders listen.
    pub(crate) fn leaders_address(&self) -> &str {
        &self.addresses[0]
    }

    pub(crate) fn asker(&self, node: u64) -> Asker {
        Asker::new(&self.leaders.view().nodes[&NodeId(node)].address)
    }

    pub(crate) async fn restart(&mut self, node: u64) {
        let index = node as usize - 1;
        let epoch = self.leaders.view().epoch;
        let config = (self.configure)(index, config(self.directories[index].path(), &self.addresses));
        let node = self.nodes[index].insert(TestNode::start_with(config));
        node.run_until(self.leaders.view_with(|view| view.epoch > epoch)).await;
    }

    pub(crate) fn take(&mut self, node: u64) -> TestNode {
        self.nodes[node as usize - 1].take().unwrap()
    }
}
