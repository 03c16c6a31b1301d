//! What the viewleaders say about themselves: for the status, to compare their clocks and their rosters, to know whether they
//! are ready, and so that the web console finds the other members.

use crate::identity::MemberId;
use crate::leader_task::LeaderHandle;
use crate::member_channels::MemberChannels;
use crate::raft::Group;
use crate::task_keeper::TaskKeeper;
use daemon::Environment;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::Request;
use types::StartedBy;
use types::health::{self, Trouble};
use wire::health::{troubles_from_wire, troubles_to_wire};
use wire::v1::console_client::ConsoleClient;
use wire::{MemberRole, foreign_servers, v1};

const ASK_EVERY: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A member is missing when it was not heard for this long. A busy one may fail to answer once.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Another member, or this one.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownMember {
    /// Of gRPC.
    pub(crate) address: String,
    /// The last one that was heard.
    pub(crate) introduction: v1::Introduction,
    heard: Option<Instant>,
    /// P39 (an address is no identity): the last answer at its address came from a server of another cluster.
    pub(crate) has_foreign_server: bool,
    /// What it had applied one answer earlier. A follower that keeps up has that by now.
    applied_before: u64,
}

impl KnownMember {
    fn is_heard(&self) -> bool {
        self.heard.is_some_and(|heard| heard.elapsed() < SILENCE_MAX)
    }

    /// Whether it answers and works.
    pub(crate) fn is_reachable(&self) -> bool {
        self.is_heard() && self.disabled().is_none()
    }

    /// None if it is silent.
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        if self.is_heard() { troubles_from_wire(self.introduction.troubles.clone()) } else { Vec::new() }
    }

    /// Why it doesn't work although it answers.
    pub(crate) fn disabled(&self) -> Option<String> {
        health::disabling(&self.troubles()).map(str::to_owned)
    }

    /// Where browsers reach its console; empty if unknown.
    pub(crate) fn http_address(&self) -> String {
        self.introduction.http_addresses.first().cloned().unwrap_or_default()
    }
}

/// What this member knows about all of them. Clones share it.
#[derive(Clone)]
pub(crate) struct Introductions {
    group: Group,
    leader: watch::Receiver<Option<LeaderHandle>>,
    channels: MemberChannels,
    http_addresses: Arc<[String]>,
    started_by: StartedBy,
    zone: String,
    environment: Environment,
    tasks: TaskKeeper,
    known: Arc<watch::Sender<BTreeMap<MemberId, KnownMember>>>,
}

impl Introductions {
    /// `http_addresses` are those of this member.
    pub(crate) fn new(
        group: Group,
        leader: watch::Receiver<Option<LeaderHandle>>,
        http_addresses: Vec<String>,
        (started_by, zone): (StartedBy, String),
        environment: Environment,
        tasks: TaskKeeper,
    ) -> Introductions {
        let channels = MemberChannels::new(group.network().clone());
        let (http_addresses, known) = (http_addresses.into(), Arc::default());
        Introductions { group, leader, channels, http_addresses, started_by, zone, environment, tasks, known }
    }

    pub(crate) fn channels(&self) -> &MemberChannels {
        &self.channels
    }

    pub(crate) fn tasks(&self) -> &TaskKeeper {
        &self.tasks
    }

    /// For another member.
    pub(crate) fn answer(&self, request: v1::IntroduceRequest) -> v1::Introduction {
        let roster = Some(self.tasks.to_json()).filter(|json| crc32c::crc32c(json) != request.roster_checksum);
        v1::Introduction { roster: roster.unwrap_or_default().into(), ..self.own() }
    }

    pub(crate) fn own(&self) -> v1::Introduction {
        let itself = self.group.describe_itself();
        let credentials = &self.environment.credentials;
        let started_by = v1::StartedBy { flags: self.environment.flags.clone(), ..self.started_by.clone().into() };
        v1::Introduction {
            lacks_majority: MemberRole::from_name(&itself.role).is_leader() && self.leader.borrow().is_none(),
            name: itself.name,
            role: itself.role,
            raft_term: itself.raft_term,
            last_applied: itself.last_applied,
            http_addresses: self.http_addresses.to_vec(),
            started_by: Some(started_by),
            trust_generation: credentials.generation(),
            certificate_expires_s: credentials.certificate().map_or(0, |certificate| certificate.expires_s),
            time_ms: self.environment.wall_clock_ms(),
            troubles: troubles_to_wire(self.group.health().troubles()),
            roster: bytes::Bytes::new(),
            zone: self.zone.clone(),
            knows_groups: true,
        }
    }

    /// All members. Empty until [`Introductions::collect`] has asked them for the first time.
    pub(crate) fn members(&self) -> BTreeMap<MemberId, KnownMember> {
        self.known.borrow().clone()
    }

    /// Checks that this member has caught up with a leader that has a majority. Only then may a rollout stop the next member.
    pub(crate) fn check_leader(&self) -> Result<(), &'static str> {
        if self.leader.borrow().is_some() {
            return Ok(());
        }
        let (known, own) = (self.known.borrow(), self.group.describe_itself());
        let leads = |it: &v1::Introduction| MemberRole::from_name(&it.role).is_leader() && !it.lacks_majority && it.raft_term >= own.raft_term;
        let mut others =
            known.values().filter(|member| member.address != self.group.address() && member.is_reachable());
        match others.find(|member| leads(&member.introduction)) {
            None => Err("the group has no leader with a majority"),
            Some(leader) if own.last_applied < leader.applied_before => {
                Err("this member has not caught up with the leader")
            }
            Some(_) => Ok(()),
        }
    }

    /// Asks all members again and again.
    pub(crate) async fn collect(self) {
        let mut ticks = tokio::time::interval(ASK_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let addresses = self.group.addresses();
            self.environment.agreed_clock().expect(self.group.address(), addresses.values().map(String::as_str));
            let answers = join_all(addresses.values().map(|address| self.ask(address))).await;
            self.known.send_modify(|known| {
                known.retain(|member, _| addresses.contains_key(member));
                for ((member, address), answer) in addresses.into_iter().zip(answers) {
                    let member = known.entry(member).or_default();
                    member.address = address;
                    member.has_foreign_server = matches!(answer, Err(NoIntroduction::ForeignServer));
                    if let Ok(introduction) = answer {
                        let has_led = member.is_reachable() && MemberRole::from_name(&member.introduction.role).is_leader();
                        member.applied_before = if has_led { &member.introduction } else { &introduction }.last_applied;
                        (member.introduction, member.heard) = (introduction, Some(Instant::now()));
                    }
                }
            });
        }
    }

    /// Which generation of the trust each member uses; 0 for those that don't answer.
    pub(crate) async fn trust_generations(&self) -> BTreeMap<MemberId, u64> {
        self.ask_all().await.map(|(member, answer)| (member, answer.trust_generation)).collect()
    }

    /// P65 (groups): a member that may be unable to read a group size, because it is of an earlier version or doesn't answer.
    pub(crate) async fn member_without_groups(&self) -> Option<MemberId> {
        self.ask_all().await.find(|(_, answer)| !answer.knows_groups).map(|(member, _)| member)
    }

    /// The introductions of those that don't answer are empty.
    async fn ask_all(&self) -> impl Iterator<Item = (MemberId, v1::Introduction)> + use<> {
        let addresses = self.group.addresses();
        let answers = join_all(addresses.values().map(|address| self.ask(address))).await;
        addresses.into_keys().zip(answers.into_iter().map(Result::unwrap_or_default))
    }

    async fn ask(&self, address: &str) -> Result<v1::Introduction, NoIntroduction> {
        if address == self.group.address() {
            return Ok(self.own());
        }
        let mut client = ConsoleClient::new(self.channels.channel(address).map_err(|_| NoIntroduction::Silence)?);
        let agreed_clock = self.environment.agreed_clock();
        let question = agreed_clock.ask();
        let request = Request::new(v1::IntroduceRequest { roster_checksum: crc32c::crc32c(&self.tasks.to_json()) });
        let answer =
            timeout(ANSWER_TIMEOUT, client.introduce(foreign_servers::for_cluster(self.group.cluster(), request)));
        let mut answer = match answer.await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) if foreign_servers::is_from_foreign_server(&status) => {
                return Err(NoIntroduction::ForeignServer);
            }
            Ok(Err(_)) | Err(_) => return Err(NoIntroduction::Silence),
        };
        match answer.time_ms {
            0 => agreed_clock.abstains(address),
            time_ms => agreed_clock.hear(address, &v1::ClockAnswer { question, time_ms, others: Vec::new() }),
        }
        self.tasks.merge(&std::mem::take(&mut answer.roster));
        Ok(answer)
    }
}

enum NoIntroduction {
    Silence,
    ForeignServer,
}
