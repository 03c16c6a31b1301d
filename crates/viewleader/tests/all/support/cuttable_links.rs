//! Connections between members that can be cut, separately for calls in each direction. A cut connection is silent, not
//! refused. Connections can also be slow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::transport::Channel;
use viewleader::{HostNetwork, Network};

/// A proxy for calls from one member to another.
struct Link {
    address: String,
    cut: watch::Sender<bool>,
}

/// The links between all members.
pub struct Links {
    links: BTreeMap<(usize, usize), Link>,
    /// The number of connections that were cut, or that were opened while the link was cut.
    held: Arc<AtomicU64>,
    channels: Arc<AtomicU64>,
}

impl Links {
    /// Links between members with these addresses. Each answer is held back for `delay`.
    pub async fn new(addresses: &[String], delay: Duration) -> Links {
        let mut links = BTreeMap::new();
        let held = Arc::new(AtomicU64::new(0));
        for from in 0..addresses.len() {
            for to in (0..addresses.len()).filter(|to| *to != from) {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address = listener.local_addr().unwrap().to_string();
                let (cut, is_cut) = watch::channel(false);
                tokio::spawn(accept(listener, addresses[to].clone(), delay, is_cut, held.clone()));
                links.insert((from, to), Link { address, cut });
            }
        }
        Links { links, held, channels: Arc::default() }
    }

    /// The network in which a member reaches the others through these links.
    pub fn network_of(&self, from: usize, addresses: &[String]) -> LinkedNetwork {
        let links = self.links.iter().filter(|((of, _), _)| *of == from);
        let proxies = links.map(|((_, to), link)| (addresses[*to].clone(), link.address.clone())).collect();
        LinkedNetwork { proxies, channels: self.channels.clone() }
    }

    /// Cuts these links, and repairs all others.
    pub fn cut_only(&self, is_cut: impl Fn(usize, usize) -> bool) {
        for ((from, to), link) in &self.links {
            link.cut.send_replace(is_cut(*from, *to));
        }
    }

    /// How many lasting channels all members have created. Each has a connection of its own.
    pub fn channels(&self) -> u64 {
        self.channels.load(Ordering::Relaxed)
    }

    /// The number of connections that a cut has affected.
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }
}

/// Replaces the address of each member by the address of its proxy.
pub struct LinkedNetwork {
    proxies: BTreeMap<String, String>,
    channels: Arc<AtomicU64>,
}

impl Network for LinkedNetwork {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        self.channels.fetch_add(1, Ordering::Relaxed);
        self.trial_channel(address)
    }

    fn trial_channel(&self, address: &str) -> Result<Channel, String> {
        HostNetwork::default().channel(self.proxies.get(address).map_or(address, String::as_str))
    }
}

async fn accept(
    listener: TcpListener,
    target: String,
    delay: Duration,
    cut: watch::Receiver<bool>,
    held: Arc<AtomicU64>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(carry(stream, target.clone(), delay, cut.clone(), held.clone()));
    }
}

/// Forwards bytes until the link is cut. Then keeps both connections open but silent until the link is repaired.
async fn carry(
    mut from: TcpStream,
    target: String,
    delay: Duration,
    mut cut: watch::Receiver<bool>,
    held: Arc<AtomicU64>,
) {
    let mut to = None;
    if !*cut.borrow_and_update() {
        let Ok(mut stream) = TcpStream::connect(target).await else { return };
        tokio::select! {
            _ended = forward(&mut from, &mut stream, delay) => return,
            _cut = cut.wait_for(|cut| *cut) => {}
        }
        to = Some(stream);
    }
    held.fetch_add(1, Ordering::Relaxed);
    let _mended = cut.wait_for(|cut| !cut).await;
    drop((from, to));
}

/// Ends when either side closes its connection.
async fn forward(caller: &mut TcpStream, member: &mut TcpStream, delay: Duration) -> std::io::Result<()> {
    caller.set_nodelay(true)?;
    member.set_nodelay(true)?;
    let ((mut calls, mut to_caller), (mut answers, mut to_member)) = (caller.split(), member.split());
    let (hold, mut held) = mpsc::unbounded_channel();
    let reading = async move {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = answers.read(&mut buffer).await? {
            hold.send((Instant::now() + delay, buffer[..length].to_vec())).unwrap();
        }
        Ok(())
    };
    let writing = async {
        while let Some((due, bytes)) = held.recv().await {
            tokio::time::sleep_until(due).await;
            to_caller.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = tokio::io::copy(&mut calls, &mut to_member) => ended.map(drop),
        ended = futures::future::try_join(reading, writing) => ended.map(drop),
    }
}
