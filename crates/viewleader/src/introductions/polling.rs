//! Asks the other members for their introductions.

use super::Introductions;
use crate::identity::MemberId;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Request;
use viewcore::dialling::Dialling;
use wire::v1::console_client::ConsoleClient;
use wire::{foreign_servers, v1};

const ASK_EVERY: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

impl Introductions {
    /// Asks all members once a second, and never returns.
    pub(crate) async fn collect(self) {
        tokio::join!(self.keep_asking(), self.keep_dialling());
    }

    async fn keep_asking(&self) {
        let (mut dialling, began) = (Dialling::default(), Instant::now());
        let mut ticks = tokio::time::interval(ASK_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // The log index that this member had applied in each of the last two rounds, the earlier one first.
        let mut applied = [0; 2];
        loop {
            ticks.tick().await;
            let due = applied[0];
            applied = [applied[1], self.group.describe_itself().last_applied];
            let addresses = self.group.addresses();
            self.environment.agreed_clock().expect(self.group.address(), addresses.values().map(String::as_str));
            let answers = join_all(addresses.values().map(|address| self.ask(address))).await;
            let mut noted = self.tasks.starts().viewleaders;
            self.known.send_modify(|known| {
                known.retain(|member, _| addresses.contains_key(member));
                for ((id, address), answer) in addresses.into_iter().zip(answers) {
                    let member = known.entry(id).or_default();
                    member.address = address;
                    member.has_foreign_server = matches!(answer, Err(NoIntroduction::ForeignServer));
                    member.end_round(answer.ok(), due);
                    member.recall(noted.remove(&id));
                }
            });
            self.review_dialling(&mut dialling, began.elapsed().as_millis() as u64);
            if self.leader.borrow().is_some() {
                let notes = self.members().into_iter().filter_map(|(id, member)| Some((id, member.notes()?)));
                self.tasks.note_viewleaders(notes.collect());
            }
        }
    }

    /// Which generation of the trust each member uses; 0 for a member that doesn't answer.
    pub(crate) async fn trust_generations(&self) -> BTreeMap<MemberId, u64> {
        let addresses = self.group.addresses();
        let answers = join_all(addresses.values().map(|address| self.ask(address))).await;
        let generations = answers.into_iter().map(|answer| answer.map_or(0, |answer| answer.trust_generation));
        addresses.into_keys().zip(generations).collect()
    }

    /// Asks one member. Also passes the member's time to the agreed clock, and merges its roster.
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
        agreed_clock.hear(address, &v1::ClockAnswer { question, time_ms: answer.time_ms, others: Vec::new() });
        self.tasks.merge(&std::mem::take(&mut answer.roster));
        Ok(answer)
    }
}

enum NoIntroduction {
    Silence,
    ForeignServer,
}
