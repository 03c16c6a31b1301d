//! All watches of one connection to etcd. They share a stream, as they do in etcd's own client.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_front::api::watch_client::WatchClient;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use futures::channel::{mpsc, oneshot};
use std::collections::HashMap;
use tonic::transport::Channel;

#[derive(Clone)]
pub(super) struct WatchStream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    /// etcd confirms watches in the order of their requests.
    unconfirmed: mpsc::UnboundedSender<oneshot::Sender<Watch>>,
}

pub(crate) struct Watch {
    id: i64,
    first_change: oneshot::Receiver<()>,
    requests: mpsc::UnboundedSender<WatchRequest>,
}

impl WatchStream {
    pub(super) fn open(channel: Channel) -> WatchStream {
        let ((requests, to_send), (unconfirmed, mut to_confirm)) = (mpsc::unbounded(), mpsc::unbounded());
        let stream = WatchStream { requests: requests.clone(), unconfirmed };
        // If this task fails, it drops its senders, and so the watches fail.
        tokio::spawn(async move {
            let mut responses = WatchClient::new(channel).watch(to_send).await?.into_inner();
            let mut unchanged = HashMap::new();
            while let Some(response) = responses.message().await? {
                let id = response.watch_id;
                if response.created {
                    ensure!(!response.canceled, response.cancel_reason);
                    let (changed, first_change) = oneshot::channel();
                    unchanged.insert(id, changed);
                    let creator = futures::StreamExt::next(&mut to_confirm).await.context("no watch was requested")?;
                    drop(creator.send(Watch { id, first_change, requests: requests.clone() }));
                } else if response.canceled {
                    unchanged.remove(&id);
                } else if !response.events.is_empty() {
                    unchanged.remove(&id).map(|changed| changed.send(()));
                }
            }
            anyhow::Ok(())
        });
        stream
    }

    pub(super) async fn watch(&self, key: Bytes, range_end: Bytes) -> Result<Watch> {
        let (creator, confirmed) = oneshot::channel();
        let create = RequestUnion::CreateRequest(WatchCreateRequest { key, range_end, ..Default::default() });
        self.unconfirmed.unbounded_send(creator).ok().context("etcd has ended the stream of watches")?;
        self.requests.unbounded_send(WatchRequest { request_union: Some(create) })?;
        confirmed.await.context("etcd has not created a watch")
    }
}

impl Watch {
    pub(super) async fn changed(mut self) -> Result<()> {
        (&mut self.first_change).await.context("etcd has ended a watch")
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.id });
        drop(self.requests.unbounded_send(WatchRequest { request_union: Some(cancel) }));
    }
}
