//! Measures how long planning takes for a large cluster, and how many moves it finds.
//!
//! `cargo run --release -p viewcore --example planning_speed -- [PARTITIONS [NODES [REPLICAS [ZONES [GROUP_SIZE]]]]]`
//!
//! A group size of 0 means no groups.

#![allow(clippy::print_stdout)]

use std::error::Error;
use std::time::Instant;
use types::{Duty, NodeId};
use viewcore::plan::layout::{Groups, Life, Problem, Site, next_round, place_all};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<usize>());
    let mut argument = |default| arguments.next().unwrap_or(Ok(default));
    let (partitions, nodes) = (argument(16_384)?, argument(300)?);
    let (replicas, zones) = (argument(3)?, argument(3)?.max(1));
    let group_size = Some(argument(2 * replicas)?).filter(|size| *size > 0);
    let site = |place: usize| Site {
        id: NodeId(place as u64 + 1),
        zone: place % zones,
        weight: 100,
        duty: Duty::Active,
        life: Life::Alive,
        room_bytes: Some(1 << 40),
        is_low: false,
    };
    let (members, bytes) = (vec![Vec::new(); partitions], vec![1 << 20; partitions]);
    let mut problem =
        Problem { sites: (0..nodes).map(site).collect(), members, bytes, replicas, group_size, zones_are_hosts: false };

    let (begun, mut groups) = (Instant::now(), Groups::default());
    problem.members = place_all(&problem, &mut groups);
    let seconds = begun.elapsed().as_secs_f64();
    println!("{partitions} partitions × {replicas} on {nodes} nodes: first map in {seconds:.2} s");

    let after = |what: &str, change: &dyn Fn(&mut Problem)| {
        let mut changed = problem.clone();
        change(&mut changed);
        measure(what, changed, groups.clone());
    };
    after("nothing to do", &|_| {});
    after("one node joins", &|it| it.sites.push(site(nodes)));
    after("one node leaves", &|it| it.sites[nodes / 2].duty = Duty::Draining);
    after("one node leaves, three join, one is cordoned", &|it| {
        (it.sites[nodes / 2].duty, it.sites[0].duty) = (Duty::Draining, Duty::Cordoned);
        it.sites.extend((nodes..nodes + 3).map(site));
    });
    after("a zone is gone", &|it| it.sites.iter_mut().skip(1).step_by(zones).for_each(|site| site.life = Life::Gone));
    after("all weights change", &|it| {
        it.sites.iter_mut().for_each(|site| site.weight = 50 + (site.id.0 as u32 * 37) % 100);
    });
    after("one more replica per partition", &|it| it.replicas += 1);
    after("the number of nodes doubles", &|it| it.sites.extend((nodes..2 * nodes).map(site)));
    let mut spread = problem.clone();
    spread.members =
        place_all(&Problem { group_size: None, members: vec![Vec::new(); partitions], ..problem }, &mut groups);
    measure("a cluster without groups gets them", spread, Groups::default());
    Ok(())
}

/// Plans round after round until nothing is left to do.
fn measure(what: &str, mut problem: Problem, mut groups: Groups) {
    let (mut steps, mut seconds) = (0, Vec::new());
    loop {
        let begun = Instant::now();
        let round = next_round(&problem, &mut groups);
        seconds.push(begun.elapsed().as_secs_f64());
        if round.steps.is_empty() {
            break;
        }
        steps += round.steps.len();
        round.steps.iter().for_each(|step| problem.carry_out(step.partition as usize, step.joins, step.leaves));
    }
    let longest = seconds.iter().copied().fold(0.0, f64::max);
    println!("{what}: {steps} steps in {} rounds; the longest plan took {longest:.2} s", seconds.len() - 1);
}
