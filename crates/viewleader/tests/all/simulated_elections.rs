//! When there must be an election, and when none. That needs simulated time: on a busy machine, a real leader can be silent for so long that
//! the others are right to replace it.

use crate::support::simulated_group::{self, Deafness, MEMBERS, members};
use crate::support::turmoil_network::{Random, SHUT_HOST};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use wire::v1;

/// Enough time for several elections.
const FAULT_LASTS: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Calls to the member fail. Both others get its pre-votes, and must refuse them.
    Deaf,
    /// The member reaches only the other follower.
    CutFromLeader,
    Isolated,
}

/// Guards against a member that deposes the leader although all others hear it.
#[test]
fn a_member_that_hears_no_leader_does_not_depose_it() {
    let directory = simulated_group::directory();
    let deafness = Deafness::default();
    let mut sim = simulated_group::start(0, &Random::new(0), directory.path(), &deafness);
    sim.client("judge", async move {
        let (leader, term) = timeout(PATIENCE, agreed_leader()).await?;
        let (victim, other) = ((leader + 1) % 3, (leader + 2) % 3);
        for fault in [Fault::Deaf, Fault::CutFromLeader, Fault::Isolated] {
            match fault {
                Fault::Deaf => deafness[victim].store(true, Ordering::Relaxed),
                Fault::CutFromLeader => turmoil::partition(MEMBERS[victim], MEMBERS[leader]),
                Fault::Isolated => {
                    turmoil::partition(MEMBERS[victim], MEMBERS[leader]);
                    turmoil::partition(MEMBERS[victim], MEMBERS[other]);
                }
            }
            sleep(FAULT_LASTS).await;
            deafness[victim].store(false, Ordering::Relaxed);
            turmoil::repair(MEMBERS[victim], MEMBERS[leader]);
            turmoil::repair(MEMBERS[victim], MEMBERS[other]);
            sleep(FAULT_LASTS).await;
            let afterwards = timeout(PATIENCE, agreed_leader()).await?;
            assert_eq!(afterwards, (leader, term), "{fault:?}: the leader or its term has changed");
        }
        Ok(())
    });
    sim.run().unwrap();
}

/// Guards against an election that rests on pre-votes from before another member's election.
///
/// The first member is farther away at each start. So its pre-votes arrive before the others' requests for its vote, then with
/// them, then after them. Latencies are fixed: with random ones, a vote can be split, which rightly takes a second election.
#[test]
fn members_that_start_together_elect_once() {
    let directory = simulated_group::directory();
    let mut sim = simulated_group::start(0, &Random::new(0), directory.path(), &Deafness::default());
    let terms = Rc::new(RefCell::new(Vec::new()));
    let [far, near @ ..] = MEMBERS;
    sim.set_link_latency(near[0], near[1], Duration::from_millis(10));
    for latency_ms in 10..40 {
        near.into_iter().for_each(|member| sim.set_link_latency(far, member, Duration::from_millis(latency_ms)));
        let terms = terms.clone();
        sim.client(format!("judge{latency_ms}"), async move {
            let (_, term) = timeout(PATIENCE, agreed_leader()).await?;
            terms.borrow_mut().push(term);
            Ok(())
        });
        sim.run().unwrap();
        MEMBERS.into_iter().for_each(|member| sim.crash(member));
        MEMBERS.into_iter().for_each(|member| sim.bounce(member));
    }
    let terms = terms.take();
    assert!(terms.windows(2).all(|pair| pair[1] == pair[0] + 1), "{terms:?}");
}

/// P110 (dialling). Guards against a leader that stays although no new client reaches it, against its return at the next election, and
/// against a group that has lost that member's vote.
#[test]
fn a_leader_that_cannot_be_dialled_gives_way() {
    let directory = simulated_group::directory();
    let mut sim = simulated_group::start(0, &Random::new(0), directory.path(), &Deafness::default());
    sim.client("judge", async move {
        let (shut, _) = timeout(PATIENCE, agreed_leader()).await?;
        let others = [(shut + 1) % 3, (shut + 2) % 3];
        // A status opens the connections from its member to the others.
        for mut member in members() {
            member.status(v1::StatusRequest {}).await?;
        }
        SHUT_HOST.set(Some(MEMBERS[shut]));
        sleep(Duration::from_secs(15)).await;
        let (second, _) = timeout(PATIENCE, agreed_leader_at(others[0])).await?;
        assert_ne!(second, shut);

        let third = others[usize::from(others[0] == second)];
        turmoil::partition(MEMBERS[second], MEMBERS[shut]);
        turmoil::partition(MEMBERS[second], MEMBERS[third]);
        sleep(FAULT_LASTS).await;
        turmoil::repair(MEMBERS[second], MEMBERS[third]);
        let status = members().swap_remove(third).status(v1::StatusRequest {}).await?.into_inner();
        let leaders = status.members.iter().filter(|member| member.role == "leader");
        let newest = leaders.max_by_key(|member| member.raft_term).map(|member| member.address.clone());
        assert_eq!(newest, Some(simulated_group::address(MEMBERS[third])));
        Ok(())
    });
    sim.run().unwrap();
}

/// Waits until two members follow the third in its term. Returns that leader and the term.
pub async fn agreed_leader() -> (usize, u64) {
    agreed_leader_at(0).await
}

async fn agreed_leader_at(asked: usize) -> (usize, u64) {
    loop {
        let status = members().swap_remove(asked).status(v1::StatusRequest {}).await;
        let members = status.map(|status| status.into_inner().members).unwrap_or_default();
        if let Some(leader) = members.iter().find(|member| member.role == "leader") {
            let follows = |member: &&v1::Member| member.role == "follower" && member.raft_term == leader.raft_term;
            if members.iter().filter(follows).count() == 2 {
                let place = MEMBERS.iter().position(|host| simulated_group::address(host) == leader.address);
                return (place.unwrap(), leader.raft_term);
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}
