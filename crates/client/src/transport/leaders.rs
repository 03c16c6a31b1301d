//! Calls to the viewleaders. Any viewleader answers any call, so the first answer wins.
//!
//! Storage nodes know the view, too. If no viewleader answers, the view comes from them: from those in the latest view,
//! or, in a process that has just started, from those that [`Leaders::remember_in`] has written to a file. Their view
//! may be a little older, so several are asked and the newest view wins. Everything but the view needs a viewleader.

use crate::error::Error;
use crate::transport::address_cache::{AddressCache, KnownAddresses};
use crate::transport::hedged_call::{CallFailure, first_answer, majority, newest_answer};
use crate::transport::server_list::{Server, ServerList};
use crate::transport::ways::Ways;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tonic::transport::Channel;
use types::access::Sender;
use types::{ClusterId, Epoch, ErrorCode, View};
use wire::Connector;
use wire::connection::status_text;
use wire::convert::{apply_view_update, cluster_from_wire};
use wire::foreign_servers::for_cluster;
use wire::sender::signed;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;

/// Of a request, and of the first contact.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most clients of locks and leases have ended by then, and need no other addresses.
const FOLLOW_AFTER: Duration = Duration::from_secs(1);
const FOLLOW_EVERY: Duration = Duration::from_secs(10);

/// The viewleaders of a cluster. Cheap to clone.
///
/// The addresses given at the start may be those of viewleaders or storage nodes. The other viewleaders are learned
/// from the answers. One storage node is enough even if no other server can be reached, because it relays.
#[derive(Clone, Debug)]
pub struct Leaders {
    inner: Arc<Inner>,
    sender: Sender,
    /// For the first contact.
    timeout: Duration,
}

#[derive(Debug)]
struct Inner {
    servers: Mutex<Arc<ServerList>>,
    /// The index of the viewleader that answered last. It is asked first.
    preferred: AtomicUsize,
    /// The cluster of most given addresses, or of the first view. Servers of other clusters are ignored from then on.
    cluster: OnceLock<ClusterId>,
    cache: OnceLock<AddressCache>,
}

/// A server's answer to the question for its view.
struct ViewAnswer {
    /// `None` if the caller's view is as new.
    view: Option<View>,
    viewleaders: Vec<String>,
}

impl Leaders {
    /// Prepares calls to the cluster that has servers at these addresses, each `HOST:PORT`. Does not connect yet.
    ///
    /// # Errors
    /// [`Error::Usage`] if the list is empty or an address is invalid.
    pub fn new(addresses: &[String]) -> Result<Leaders, Error> {
        Leaders::through(Connector::default(), addresses)
    }

    /// As [`Leaders::new`], for an encrypted cluster: `connector` has the credentials.
    ///
    /// # Errors
    /// As [`Leaders::new`].
    #[expect(clippy::needless_pass_by_value, reason = "the manual shows this signature")]
    pub fn through(connector: Connector, addresses: &[String]) -> Result<Leaders, Error> {
        let servers =
            ServerList::new(addresses, &connector).map_err(|why| Error::Usage(format!("--leaders: {why}")))?;
        let inner = Inner {
            servers: Mutex::new(Arc::new(servers)),
            preferred: AtomicUsize::new(0),
            cluster: OnceLock::new(),
            cache: OnceLock::new(),
        };
        Ok(Leaders { inner: Arc::new(inner), sender: Sender::Unnamed, timeout: DEFAULT_TIMEOUT })
    }

    /// Tells with each call whose it is. Clients that are created from this value do the same.
    #[must_use]
    pub fn on_behalf_of(self, sender: Sender) -> Leaders {
        self.ways().set_sender(&sender);
        Leaders { sender, ..self }
    }

    /// How long calls keep trying while no server has answered yet, because the cluster may be far away. The default is 10 s.
    #[must_use]
    pub fn reached_within(self, timeout: Duration) -> Leaders {
        Leaders { timeout, ..self }
    }

    pub(crate) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// A call that says whose it is, and which cluster it is meant for.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        for_cluster(self.inner.cluster.get().copied().unwrap_or_default(), signed(&self.sender, message))
    }

    /// P39 (an address is no identity): finds out which cluster the given addresses stand for, before the first call.
    pub(crate) async fn identify(&self) -> Result<(), Error> {
        let servers = self.servers();
        // In an encrypted cluster, the handshake tells.
        if self.inner.cluster.get().is_some()
            || servers.given().len() < 2
            || servers.connector().credentials.are_installed()
        {
            return Ok(());
        }
        if let Some((cluster, index)) = majority(&servers, &self.sender).await? {
            self.belongs_to(cluster);
            self.inner.preferred.store(index, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes the cluster's addresses to a file in `directory`, and reads them if none of the given servers answers. A
    /// remembered address is used only if the same cluster still answers there. Problems with the file are ignored.
    #[must_use]
    pub fn remember_in(self, directory: &Path) -> Leaders {
        self.inner.cache.get_or_init(|| AddressCache::new(directory, self.servers().given()));
        self
    }

    /// How connections to the cluster are opened.
    pub fn connector(&self) -> Connector {
        self.ways().base().clone()
    }

    /// For calls to any server of the cluster. It finds a relay if that is needed.
    pub(crate) fn relaying_connector(&self) -> Connector {
        self.servers().connector().clone()
    }

    pub(crate) fn ways(&self) -> Arc<Ways> {
        self.servers().ways().clone()
    }

    fn belongs_to(&self, cluster: ClusterId) {
        self.ways().set_cluster(*self.inner.cluster.get_or_init(|| cluster));
    }

    /// The addresses of the viewleaders, as far as they are known.
    pub fn viewleaders(&self) -> Vec<String> {
        self.servers().viewleaders().iter().map(|server| server.address.clone()).collect()
    }

    pub(crate) fn servers(&self) -> Arc<ServerList> {
        self.inner.servers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn change_servers(&self, change: impl FnOnce(&ServerList) -> Option<ServerList>) {
        let mut servers = self.inner.servers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(changed) = change(&servers) {
            *servers = Arc::new(changed);
        }
    }

    /// How many servers publish the view: all viewleaders, and the storage nodes that were given at the start.
    pub(crate) fn count(&self) -> usize {
        self.servers().all().len()
    }

    /// The address of a server. Indexes beyond the last one start over.
    pub(crate) fn address(&self, index: usize) -> String {
        self.servers().at(index).address.clone()
    }

    /// Whether the server at this index is known to be a storage node.
    pub(crate) fn is_storage_node(&self, index: usize) -> bool {
        self.servers().is_storage_node(index)
    }

    /// All addresses, for people.
    pub(crate) fn addresses(&self) -> String {
        self.servers().addresses()
    }

    /// The current view.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::NotAServer`], [`Error::ViewleaderUnavailable`].
    pub async fn view(&self) -> Result<View, Error> {
        self.servers().contact().insist(self.timeout, || Box::pin(self.try_view())).await
    }

    /// Makes the first contact, before calls that have only one attempt at each server. They report what fails.
    pub(crate) async fn reach(&self) {
        if !self.servers().contact().is_made() {
            let _reported_later = self.view().await;
        }
    }

    /// One attempt of [`Leaders::view`].
    pub(crate) async fn try_view(&self) -> Result<View, Error> {
        let view = match self.view_newer_than(None, Epoch(0)).await {
            Ok(Some(view)) => view,
            Ok(None) => {
                let why = "the answer contains no view".to_owned();
                return Err(Error::ViewleaderUnavailable { addresses: self.addresses(), why });
            }
            // A viewleader without a view belongs to a new cluster, so the remembered one must not be used. One that denies the
            // request knows better than a storage node.
            Err(error @ (Error::ViewleaderUnavailable { .. } | Error::NotDone { .. })) => return Err(error),
            Err(error) => self.view_from_storage_nodes(None).await.ok_or(error)?,
        };
        self.learn_from(&view);
        self.remember(&view);
        Ok(view)
    }

    /// P62 (lasting knowledge): keeps learning the addresses of all servers, and never returns. Otherwise a client whose one stream
    /// works for long may know no living server when that stream ends.
    pub(crate) async fn follow_servers(&self) {
        let mut known = None;
        tokio::time::sleep(FOLLOW_AFTER).await;
        loop {
            if let Ok(Some(view)) = self.view_newer_than(known.as_ref(), Epoch(0)).await {
                self.learn_from(&view);
                known = Some(view);
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
    }

    /// The view of the first server whose epoch is at least `wanted`; `None` if the caller has it already.
    pub(crate) async fn view_newer_than(&self, have: Option<&View>, wanted: Epoch) -> Result<Option<View>, Error> {
        self.identify().await?;
        let servers = self.servers();
        let start = self.inner.preferred.load(Ordering::Relaxed);
        let cluster = self.inner.cluster.get().copied();
        let (index, answer) =
            first_answer(&servers, start, |client| ask_for_view(client, &self.sender, have, wanted, cluster)).await?;
        if !servers.is_storage_node(index) {
            self.inner.preferred.store(index, Ordering::Relaxed);
        }
        self.change_servers(|servers| servers.with_viewleaders(&answer.viewleaders));
        Ok(answer.view)
    }

    /// The newest view that storage nodes have, if it is newer than the caller's.
    pub(crate) async fn view_from_storage_nodes(&self, have: Option<&View>) -> Option<View> {
        let servers = self.servers();
        let (cluster, nodes) = match self.inner.cluster.get() {
            Some(cluster) => (*cluster, servers.storage_nodes().to_vec()),
            None => {
                let known = self.inner.cache.get()?.load()?;
                let addresses = known.viewleaders.iter().chain(&known.storage_nodes);
                (
                    known.cluster,
                    addresses.filter_map(|address| Server::new(address, servers.connector()).ok()).collect(),
                )
            }
        };
        let epoch = |answer: &ViewAnswer| answer.view.as_ref().map(|view| view.epoch);
        let ask = |client| ask_for_view(client, &self.sender, have, Epoch(0), Some(cluster));
        let answer = newest_answer(&servers, &nodes, ask, epoch).await?;
        self.change_servers(|servers| servers.with_viewleaders(&answer.viewleaders));
        answer.view
    }

    /// Takes the addresses of storage nodes from a view.
    pub(crate) fn learn_from(&self, view: &View) {
        if view.cluster != ClusterId::NONE {
            self.belongs_to(view.cluster);
        }
        self.change_servers(|servers| servers.with_storage_nodes(view));
    }

    fn remember(&self, view: &View) {
        if let Some(cache) = self.inner.cache.get() {
            let servers = self.servers();
            let addresses = |servers: &[Server]| servers.iter().map(|server| server.address.clone()).collect();
            cache.store(&KnownAddresses {
                cluster: view.cluster,
                viewleaders: addresses(servers.viewleaders()),
                storage_nodes: addresses(servers.storage_nodes()),
            });
        }
    }

    /// Subscribes to the views that one server publishes after `have_epoch`.
    pub(crate) async fn watch(
        &self,
        index: usize,
        have_epoch: Epoch,
    ) -> Result<tonic::Streaming<v1::ViewUpdate>, String> {
        let mut client = self.servers().at(index).client.clone();
        let call = client.watch_view(self.request(v1::WatchViewRequest { have_epoch: have_epoch.0 }));
        match self.servers().in_time(Box::pin(call)).await {
            Some(Ok(stream)) => Ok(stream.into_inner()),
            Some(Err(status)) => Err(status_text(&status)),
            None => Err("no answer in time".to_owned()),
        }
    }

    /// Until partitions are assigned: how many storage nodes have registered, and how many must.
    pub(crate) async fn registered_and_expected(&self) -> Option<(u32, u32)> {
        let reply = self.ask_viewleaders(|mut client| async move {
            let reply = client.status(self.request(v1::StatusRequest {})).await;
            let mut reply = reply.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(reply.error.take()).map(|()| reply)
        });
        let reply = reply.await.ok().filter(|reply| !reply.has_map)?;
        Some((reply.nodes.len() as u32, reply.expected_nodes))
    }

    /// Asks the viewleaders that are known. If none can answer, looks for others and asks them. Several may get the call,
    /// and carry it out at any time later. So that must be harmless.
    pub(crate) async fn ask_viewleaders<T, F>(&self, call: impl Fn(LeadersClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, CallFailure>>,
    {
        self.servers().contact().insist(self.timeout, || Box::pin(self.try_viewleaders(&call))).await
    }

    async fn try_viewleaders<T, F>(&self, call: impl Fn(LeadersClient<Channel>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, CallFailure>>,
    {
        let mut servers = self.servers();
        let mut answer = match self.identify().await {
            Ok(()) => first_answer(&servers, self.inner.preferred.load(Ordering::Relaxed), &call).await,
            Err(error) => Err(error),
        };
        if answer.is_err() && self.try_view().await.is_ok() {
            let known_before = std::mem::replace(&mut servers, self.servers());
            if !servers.has_same_viewleaders(&known_before) {
                answer = first_answer(&servers, 0, &call).await;
            }
        }
        let (index, answer) = answer?;
        self.inner.preferred.store(index, Ordering::Relaxed);
        Ok(answer)
    }
}

/// Asks a server for its view. Fails if the server belongs to another cluster, or if its view is older than `wanted`.
async fn ask_for_view(
    mut client: LeadersClient<Channel>,
    sender: &Sender,
    have: Option<&View>,
    wanted: Epoch,
    cluster: Option<ClusterId>,
) -> Result<ViewAnswer, CallFailure> {
    let request = v1::GetViewRequest { have_epoch: have.map_or(0, |view| view.epoch.0), linearizable: false };
    let reply =
        client.get_view(signed(sender, request)).await.map_err(|status| CallFailure::from(&status))?.into_inner();
    check_error(reply.error)?;
    let malformed = |error: wire::Malformed| CallFailure::Failed(error.to_string());
    let its_cluster = cluster_from_wire(&reply.cluster).map_err(malformed)?;
    if cluster.is_some_and(|cluster| its_cluster != cluster && its_cluster != ClusterId::NONE) {
        return Err(CallFailure::Failed("it belongs to another cluster".to_owned()));
    }
    if reply.epoch < wanted.0 {
        let why = format!("its view has epoch {}, but epoch {} is needed", reply.epoch, wanted.0);
        return Err(CallFailure::Failed(why));
    }
    let view = reply.update.map(|update| apply_view_update(have, update)).transpose().map_err(malformed)?;
    if cluster.is_some() && view.as_ref().is_some_and(|view| Some(view.cluster) != cluster) {
        return Err(CallFailure::Failed("it belongs to another cluster".to_owned()));
    }
    Ok(ViewAnswer { view, viewleaders: reply.member_addresses })
}

/// Separates refusals from failures. A refusal is the group's answer, and no other viewleader would answer differently.
pub(crate) fn check_refusal(error: Option<v1::Error>) -> Result<Result<(), Error>, CallFailure> {
    match error.as_ref().map(|error| ErrorCode::from_number(error.code)) {
        Some(code @ (ErrorCode::Refused | ErrorCode::Invalid)) => {
            let message = error.map(|error| error.message).unwrap_or_default();
            Ok(Err(Error::NotDone { code, message }))
        }
        _ => check_error(error).map(Ok),
    }
}

pub(crate) fn check_error(error: Option<v1::Error>) -> Result<(), CallFailure> {
    match error {
        None => Ok(()),
        Some(error) if error.message.is_empty() => {
            Err(CallFailure::Failed(format!("{:?}", ErrorCode::from_number(error.code))))
        }
        Some(error) => Err(CallFailure::Failed(error.message)),
    }
}
