//! Connections between simulated hosts. They behave like TCP: bytes arrive in order, and wait while their way is cut.

use crate::encryption::{self, Io};
use crate::world::ms;
use futures::Stream;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tls::Credentials;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::Connected;
use wire::connector::{Dial, TellAddresses};
use wire::{Link, Meter};

pub(crate) type Host = &'static str;

/// What a sender's kernel takes before the line does. Pings wait behind it.
const SEND_BUFFER_BYTES: usize = 512 << 10;
const PACKET_BYTES: usize = 4 << 10;

pub(crate) fn address(host: Host) -> String {
    format!("{host}:7000")
}

/// The bytes of its name. Only servers need one, and their names are short.
fn ip(host: &str) -> IpAddr {
    std::array::from_fn::<u8, 4, _>(|index| host.as_bytes().get(index).copied().unwrap_or_default()).into()
}

/// How a host is connected to all others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Line {
    /// In each direction.
    pub(crate) delay: Duration,
    /// In each direction, for all its connections together. `None` is no limit.
    pub(crate) bytes_per_second: Option<u32>,
    /// Senders fill the line's queue up to this length. All packets wait in it, also those that open a connection.
    pub(crate) queue: Duration,
    /// How long its name server takes.
    pub(crate) look_up: Duration,
    /// Each name has this many addresses that never answer, before the one that does.
    pub(crate) silent_addresses: u16,
    pub(crate) is_encrypted: bool,
}

impl Line {
    pub(crate) fn delayed(delay: Duration) -> Line {
        Line { delay, ..Line::default() }
    }
}

#[derive(Debug, Default)]
struct HostState {
    line: Line,
    /// Until when the line is busy: outwards, and inwards.
    busy_until: [Option<Instant>; 2],
    carried_bytes: usize,
    /// Connections that it has opened, and that have not ended.
    connections: usize,
    /// Its attempts to open one.
    dials: usize,
    /// Its connections end when this grows.
    resets: u64,
    /// It refuses connections, and opens none.
    is_down: bool,
    /// It is a load balancer, which passes connections on to these.
    backends: Vec<Host>,
    listener: Option<mpsc::UnboundedSender<Accepted>>,
}

#[derive(Debug, Default)]
struct State {
    hosts: BTreeMap<Host, HostState>,
    /// Nothing gets from the first to the second.
    cuts: BTreeSet<(Host, Host)>,
    /// The first is refused by the second.
    rejections: BTreeSet<(Host, Host)>,
    /// The first's attempts to connect to the second get no answer, whatever the weather.
    firewalls: BTreeSet<(Host, Host)>,
    turn: usize,
    /// Once a host encrypts.
    credentials: Option<Credentials>,
}

impl State {
    fn host(&mut self, host: Host) -> &mut HostState {
        self.hosts.entry(host).or_default()
    }

    fn is_unanswered(&self, from: Host, to: Host) -> bool {
        self.firewalls.contains(&(from, to)) || self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from))
    }

    fn delay(&mut self, from: Host, to: Host) -> Duration {
        ms(1) + self.host(from).line.delay + self.host(to).line.delay
    }

    fn queue(&mut self, from: Host, to: Host) -> Duration {
        self.host(from).line.queue.max(self.host(to).line.queue)
    }

    /// Puts a packet on both lines. Returns when they are free again.
    fn occupy(&mut self, from: Host, to: Host, bytes: usize) -> Instant {
        let mut free_at = Instant::now();
        for (direction, host) in [from, to].into_iter().enumerate() {
            let host = self.host(host);
            host.carried_bytes += bytes;
            if let Some(rate) = host.line.bytes_per_second {
                let begins = host.busy_until[direction].map_or(free_at, |busy| busy.max(free_at));
                free_at = begins + Duration::from_secs_f64(bytes as f64 / f64::from(rate));
                host.busy_until[direction] = Some(free_at);
            }
        }
        free_at
    }
}

/// Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network(watch::Sender<State>);

impl Network {
    /// For what no connection waits for.
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.0.send_if_modified(|state| result.replace(work(state)).is_some());
        result.expect("the function was called")
    }

    /// The network as one host sees it.
    pub(crate) fn seen_from(&self, host: Host) -> Arc<dyn Dial> {
        Arc::new(Interface { network: self.clone(), host })
    }

    /// What the host's clients show; empty unless it encrypts.
    pub(crate) fn credentials_of(&self, host: Host) -> Credentials {
        self.with(|state| match state.host(host).line.is_encrypted {
            true => state.credentials.get_or_insert_with(encryption::credentials).clone(),
            false => Credentials::default(),
        })
    }

    pub(crate) fn listen(&self, host: Host) -> impl Stream<Item = io::Result<Accepted>> + Send + use<> {
        let (listener, accepted) = mpsc::unbounded_channel();
        self.with(|state| state.host(host).listener = Some(listener));
        futures::StreamExt::map(UnboundedReceiverStream::new(accepted), Ok)
    }

    pub(crate) fn set_line(&self, host: Host, line: Line) {
        self.with(|state| state.host(host).line = line);
    }

    pub(crate) fn balance(&self, host: Host, backends: &[Host]) {
        self.with(|state| state.host(host).backends = backends.to_vec());
    }

    pub(crate) fn set_cut(&self, from: Host, to: Host, is_cut: bool) {
        self.0.send_modify(|state| set(&mut state.cuts, (from, to), is_cut));
    }

    /// From now on, `from` can't connect to `to`. It is refused, or gets no answer.
    pub(crate) fn hide(&self, from: Host, to: Host, is_refused: bool) {
        self.with(|state| if is_refused { &mut state.rejections } else { &mut state.firewalls }.insert((from, to)));
    }

    pub(crate) fn unhide_all(&self) {
        self.with(|state| (state.rejections, state.firewalls) = Default::default());
    }

    /// Ends all connections of the host, with all that is on its way.
    pub(crate) fn reset(&self, host: Host) {
        self.0.send_modify(|state| state.host(host).resets += 1);
    }

    pub(crate) fn set_down(&self, host: Host, is_down: bool) {
        self.with(|state| state.host(host).is_down = is_down);
        self.reset(host);
    }

    pub(crate) fn passes(&self, from: Host, to: Host) -> bool {
        self.with(|state| !state.cuts.contains(&(from, to)) && !state.host(from).is_down && !state.host(to).is_down)
    }

    pub(crate) fn carried_bytes(&self, host: Host) -> usize {
        self.with(|state| state.host(host).carried_bytes)
    }

    pub(crate) fn connections_of(&self, host: Host) -> usize {
        self.with(|state| state.host(host).connections)
    }

    pub(crate) fn dials_of(&self, host: Host) -> usize {
        self.with(|state| state.host(host).dials)
    }

    async fn until(&self, is_so: impl Fn(&State) -> bool) {
        if !is_so(&self.0.borrow()) {
            let _never = self.0.subscribe().wait_for(is_so).await.map(drop);
        }
    }

    async fn connect(&self, from: Host, wanted: &str) -> io::Result<DuplexStream> {
        self.with(|state| state.host(from).dials += 1);
        let numeric = wanted.parse::<SocketAddr>().ok().map(|wanted| wanted.ip());
        if numeric.is_some_and(|ip| ip.is_ipv6()) {
            return std::future::pending().await;
        }
        let to = self.0.borrow().hosts.keys().copied().find(|it| address(it) == wanted || Some(ip(it)) == numeric);
        let to = to.ok_or(io::ErrorKind::NotFound)?;
        // The kernel repeats the first packet after a second.
        while self.with(|state| state.is_unanswered(from, to)) {
            sleep(ms(1000)).await;
        }
        for (sender, receiver) in [(from, to), (to, from)] {
            sleep_until(self.with(|state| state.occupy(sender, receiver, 0) + state.delay(sender, receiver))).await;
        }
        let listening = self.with(|state| {
            state.turn += 1;
            let servers = if state.hosts[to].backends.is_empty() { vec![to] } else { state.hosts[to].backends.clone() };
            let running = Vec::from_iter(servers.into_iter().filter(|server| !state.host(server).is_down));
            let server = *running.get(state.turn % running.len().max(1))?;
            let is_refused =
                state.host(from).is_down || state.host(to).is_down || state.rejections.contains(&(from, to));
            Some((server, state.host(server).listener.clone().filter(|_| !is_refused)?))
        });
        let (server, listener) = listening.ok_or(io::ErrorKind::ConnectionRefused)?;
        let [(near, near_wire), (far, far_wire)] = [(); 2].map(|()| duplex(SEND_BUFFER_BYTES));
        let hand_over = move |stream| listener.send(Accepted { stream, meter: Meter::default() }).ok();
        match self.with(|state| state.credentials.clone()) {
            Some(credentials) => {
                drop(tokio::spawn(async move { hand_over(encryption::accept(&credentials, far).await?) }));
            }
            None => hand_over(Box::new(far)).ok_or(io::ErrorKind::ConnectionRefused)?,
        }
        tokio::spawn(self.clone().keep([from, to, server], near_wire, far_wire));
        Ok(near)
    }

    /// Carries both directions of a connection until it ends.
    async fn keep(self, hosts: [Host; 3], near: DuplexStream, far: DuplexStream) {
        let [from, to, _] = hosts;
        let resets = |state: &State| hosts.map(|host| state.hosts[host].resets);
        let resets_before = resets(&self.0.borrow());
        let ((from_near, to_near), (from_far, to_far)) = (split(near), split(far));
        self.with(|state| state.host(from).connections += 1);
        let there = self.carry(from, to, from_near, to_far);
        let back = self.carry(to, from, from_far, to_near);
        tokio::select! {
            biased;
            () = self.until(|state| resets(state) != resets_before) => {}
            _ = futures::future::join(there, back) => {}
        }
        self.with(|state| state.host(from).connections -= 1);
    }

    async fn carry(&self, from: Host, to: Host, mut source: impl AsyncRead + Unpin, mut sink: impl AsyncWrite + Unpin) {
        let (travelling, mut arriving) = mpsc::unbounded_channel();
        let sending = async move {
            let mut packet = vec![0; PACKET_BYTES];
            while let Ok(bytes @ 1..) = source.read(&mut packet).await {
                let (free_at, delay) = self.with(|state| (state.occupy(from, to, bytes), state.delay(from, to)));
                if travelling.send((free_at + delay, packet[..bytes].to_vec())).is_err() {
                    return;
                }
                // A timer takes at least a millisecond, which would slow a line of small packets down.
                let queue = self.with(|state| state.queue(from, to));
                if free_at > Instant::now() + queue + ms(5) {
                    sleep_until(free_at - queue - ms(4)).await;
                }
            }
        };
        let delivering = async move {
            let is_open = |state: &State| !state.cuts.contains(&(from, to));
            while let Some((at, packet)) = arriving.recv().await {
                if at > Instant::now() {
                    sleep_until(at).await;
                }
                self.until(is_open).await;
                if sink.write_all(&packet).await.is_err() {
                    return;
                }
            }
            self.until(is_open).await;
            let _closed_already = sink.shutdown().await;
        };
        futures::future::join(sending, delivering).await;
    }
}

fn set<T: Ord>(members: &mut BTreeSet<T>, member: T, is_member: bool) {
    let _has_changed = if is_member { members.insert(member) } else { members.remove(&member) };
}

#[derive(Debug)]
struct Interface {
    network: Network,
    host: Host,
}

impl Dial for Interface {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Link>> {
        Box::pin(async move { self.network.connect(self.host, address).await.map(Link::over) })
    }

    fn look_up(&self, host: &str, tell: TellAddresses) -> io::Result<()> {
        let line = self.network.with(|state| state.host(self.host).line);
        let silent =
            (0..line.silent_addresses).map(|number| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number).into());
        let addresses = silent.chain([ip(host)]).map(|ip| SocketAddr::new(ip, 0)).collect();
        tokio::spawn(async move {
            if !line.look_up.is_zero() {
                sleep(line.look_up).await;
            }
            tell(Ok(addresses));
        });
        Ok(())
    }
}

/// A server's end of a connection.
pub(crate) struct Accepted {
    stream: Box<dyn Io>,
    meter: Meter,
}

impl Connected for Accepted {
    type ConnectInfo = Meter;

    fn connect_info(&self) -> Meter {
        self.meter.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        self.meter.count(into.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
