//! What operators are told first: each case with its sentence and its command.

use proptest::collection::vec;
use proptest::prelude::*;
use types::health::Severity;
use types::placement::MayFail;
use types::{Duty, NodeId, StartedBy};
use viewcore::verdict::{Claims, Facts, Level, Node, Partitions, Restore, Viewleader, ZoneSafety, alarms, may_fail};
use viewcore::{Sickness, Verdict, verdict};

/// Three viewleaders and three storage nodes on six machines, run by systemd. Everything is all right.
fn healthy() -> Facts {
    let viewleader = |id: u64| Viewleader {
        id,
        name: format!("v{id}"),
        address: format!("10.0.{id}.1:39000"),
        http_address: format!("10.0.{id}.1:39080"),
        is_reachable: true,
        started_by: StartedBy::Systemd,
        ..Viewleader::default()
    };
    Facts {
        viewleaders: (1..=3).map(viewleader).collect(),
        has_leader: true,
        nodes: (1..=3).map(node).collect(),
        expected_nodes: 3,
        has_map: true,
        replication: 3,
        partitions: Partitions { all: 256, ..Partitions::default() },
        tolerates: 1,
        replace_after_ms: 600_000,
        ..Facts::default()
    }
}

fn node(id: u64) -> Node {
    Node {
        id: NodeId(id),
        address: format!("10.0.{id}.2:38000"),
        http_address: format!("10.0.{id}.2:13800"),
        alive: true,
        has_reported: true,
        replicas: 256,
        started_by: StartedBy::Systemd,
        ..Node::default()
    }
}

fn dead(id: u64) -> Node {
    Node { alive: false, dead_for_ms: Some(8_000), ..node(id) }
}

/// The healthy cluster, after something has happened.
fn after(change: impl FnOnce(&mut Facts)) -> Facts {
    let mut facts = healthy();
    change(&mut facts);
    facts
}

fn with_dead(nodes: impl IntoIterator<Item = u64>) -> Facts {
    after(|facts| {
        for id in nodes {
            facts.nodes[id as usize - 1] = dead(id);
        }
        facts.partitions.incomplete = 256;
        facts.tolerates = 0;
    })
}

/// Guards against a verdict that hides the worst problem, or names a command that does not help.
#[test]
fn the_worst_problem_comes_first_with_its_command() {
    use Level::{Bad, Care, Fine};
    let troubled = |severity: Severity| after(|facts| facts.troubles = vec![severity.because("look")]);
    let hangs = || Some(Sickness::Disabled("its disk hangs".into()));
    let cases: Vec<(Facts, Level, &str, &str)> = vec![
        (healthy(), Fine, "Everything is all right.", ""),
        (with_dead([3]), Care, "n3 is dead. Nothing is lost.", "sudo systemctl restart storaged"),
        (
            after(|facts| (facts.nodes[2], facts.partitions.incomplete) = (dead(3), 60)),
            Care,
            "n3 is dead. Nothing is lost.",
            "sudo systemctl restart storaged",
        ),
        (
            after(|facts| facts.nodes = vec![node(1), node(2), dead(3), node(4)]),
            Care,
            "n3 is dead. Nothing is lost.",
            "sudo systemctl restart storaged",
        ),
        (
            after(|facts| {
                let replaced = Node { is_replaced: true, duty: Duty::Removed, ..dead(3) };
                facts.nodes = vec![node(1), node(2), replaced, node(4)];
            }),
            Care,
            "n3 is being replaced.",
            "dhtctl rebalance status --watch",
        ),
        (
            after(|facts| {
                facts.nodes = vec![node(1), dead(2), dead(3)];
                facts.partitions.without_majority = 256;
                // These are true as well, and less important.
                facts.is_paused = true;
                facts.troubles = vec![Severity::Warning.because("a transaction waits for n2")];
            }),
            Bad,
            "No key can be read or written.",
            "sudo systemctl restart storaged",
        ),
        (
            after(|facts| facts.partitions.without_majority = 3),
            Bad,
            "Some keys can't be read or written.",
            "dhtctl recover",
        ),
        (
            after(|facts| facts.partitions.without_primary = 3),
            Bad,
            "Some keys can't be read or written.",
            "dhtctl partitions --lacking",
        ),
        (
            after(|facts| {
                facts.has_leader = false;
                facts.viewleaders[0].is_reachable = false;
            }),
            Care,
            "The viewleaders are electing a leader.",
            "",
        ),
        (
            after(|facts| {
                facts.has_leader = false;
                facts.viewleaders[..2].iter_mut().for_each(|viewleader| viewleader.is_reachable = false);
            }),
            Bad,
            "The viewleaders have no majority.",
            "sudo systemctl restart viewleader",
        ),
        (after(|facts| facts.halted = true), Bad, "All changes are stopped.", "dhtctl recover --lost-changes"),
        (
            after(|facts| (facts.has_map, facts.nodes) = (false, vec![node(1)])),
            Care,
            "Waiting for storage nodes.",
            "sudo systemctl start storaged",
        ),
        (
            after(|facts| {
                facts.partitions.without_room = 256;
                facts.nodes.iter_mut().for_each(|node| node.low_space = true);
            }),
            Bad,
            "No new value can be written.",
            "sudo systemctl start storaged",
        ),
        (
            after(|facts| facts.nodes[1].low_space = true),
            Care,
            "The disk of n2 is nearly full.",
            "sudo systemctl start storaged",
        ),
        (
            after(|facts| facts.viewleaders[1].is_reachable = false),
            Care,
            "Viewleader v2 is missing.",
            "sudo systemctl restart viewleader",
        ),
        (after(|facts| facts.is_paused = true), Care, "Moving data is paused.", "dhtctl rebalance resume"),
        (
            after(|facts| drop(facts.nodes.pop())),
            Care,
            "There are too few storage nodes.",
            "sudo systemctl start storaged",
        ),
        (troubled(Severity::Failure), Bad, "Some requests fail.", "dhtctl status"),
        (troubled(Severity::Warning), Care, "Something needs attention.", "dhtctl status"),
        (troubled(Severity::Notice), Fine, "Everything is all right.", ""),
        (
            after(|facts| facts.nodes[2] = Node { sickness: hangs(), ..dead(3) }),
            Care,
            "n3 is sick. Nothing is lost.",
            "",
        ),
        (after(|facts| facts.nodes[2].sickness = Some(Sickness::Crashing)), Care, "n3 is sick. Nothing is lost.", ""),
        (after(|facts| facts.nodes[2].sickness = Some(Sickness::Behind)), Care, "n3 is behind.", ""),
        (
            after(|facts| {
                (facts.nodes[1], facts.nodes[2].sickness) = (dead(2), hangs());
                facts.partitions.without_majority = 256;
            }),
            Bad,
            "Writes fail, because n3 is sick.",
            "",
        ),
        (
            after(|facts| {
                (facts.viewleaders[1].is_reachable, facts.viewleaders[1].disabled) = (false, Some("hangs".into()));
            }),
            Care,
            "Viewleader v2 is sick.",
            "dhtctl leaders remove 2",
        ),
        (after(|facts| facts.restore = Some(Restore::Running)), Care, "A restore is running.", ""),
        (
            after(|facts| facts.restore = Some(Restore::Interrupted)),
            Bad,
            "A restore is unfinished.",
            "dhtctl restore DIRECTORY",
        ),
        (after(|facts| facts.nodes[0].has_reported = false), Care, "Waiting for the storage nodes to report.", ""),
        (after(|facts| facts.partitions.unreported = 1), Care, "Waiting for the storage nodes to report.", ""),
    ];
    for (facts, level, sentence, command) in cases {
        let verdict = verdict(&facts);
        assert_eq!((verdict.level, verdict.sentence.as_str(), verdict.command.as_str()), (level, sentence, command));
        assert!(!verdict.meaning.is_empty() && !verdict.advice.is_empty(), "{verdict:?}");
    }
}

/// The whole text, once: it must read well.
#[test]
fn a_verdict_reads_well() {
    let Verdict { meaning, advice, afterwards, .. } = verdict(&healthy());
    assert_eq!(meaning, "Every key can be read and written, and is stored on 3 nodes.");
    assert_eq!(advice, "Nothing to do.");
    assert_eq!(afterwards, "Any one storage node and any one viewleader may fail without harm.");

    let Verdict { meaning, advice, afterwards, .. } = verdict(&with_dead([3]));
    assert_eq!(meaning, "Users notice nothing. If another node fails now, reads and writes stop.");
    assert_eq!(advice, "Start n3 again on 10.0.3.2:");
    assert_eq!(
        afterwards,
        "Or add a storage node on another machine, and then let it take over: dhtctl node remove n3"
    );

    let growing = after(|facts| facts.nodes.extend([Node { replicas: 10, arriving: 182, ..node(4) }]));
    assert_eq!(verdict(&growing).meaning, "Every key can be read and written. Data is moving to n4.");
    let drained = after(|facts| {
        facts.nodes.extend([node(4), Node { duty: Duty::Draining, replicas: 0, ..node(5) }]);
    });
    assert_eq!(verdict(&drained).advice, "n5 is empty and can be stopped.");
    let preferring = after(|facts| facts.nodes[1].is_preferred = true);
    assert!(verdict(&preferring).meaning.ends_with("3 nodes. Preferred as primary: n2."));
}

/// The simulator checks only the claims. Guards against a promise that they leave out.
#[test]
fn the_claims_are_what_the_words_promise() {
    let served = Claims { is_served: true, ..Claims::default() };
    let spare = Claims { spare_nodes: 1, spare_viewleaders: 1, ..served };
    let zoned = after(|facts| {
        facts.zones.may_fail = MayFail::Zone;
        facts.viewleaders.iter_mut().for_each(|viewleader| viewleader.zone = format!("z{}", viewleader.id));
    });
    let one_of_five = after(|facts| {
        facts.viewleaders.extend([4, 5].map(|id| Viewleader { id, is_reachable: id == 4, ..Viewleader::default() }));
    });
    let replacing = after(|facts| facts.nodes.push(Node { is_replaced: true, ..dead(4) }));
    for (facts, words, claims) in [
        (healthy(), "Any one storage node and any one viewleader may fail", spare),
        (zoned, "Any one zone may fail", Claims { has_spare_zone: true, ..spare }),
        (with_dead([3]), "Users notice nothing. If another node fails now", served),
        (after(|facts| facts.nodes.push(dead(4))), "Another node could fail", Claims { spare_nodes: 1, ..served }),
        (one_of_five, "Another viewleader could fail", Claims { spare_viewleaders: 1, ..served }),
        (replacing, "is being replaced", Claims { is_rebuilding: true, ..served }),
        (after(|facts| facts.partitions.without_majority = 1), "can't be read", Claims::default()),
    ] {
        let verdict = verdict(&facts);
        assert!(
            format!("{} {} {}", verdict.sentence, verdict.meaning, verdict.afterwards).contains(words),
            "{verdict:?}"
        );
        assert_eq!(verdict.claims, claims, "{verdict:?}");
    }
}

/// P64 (zones). Guards against a promise that forgets the viewleaders, and against advice that costs a zone.
#[test]
fn zones_are_promised_only_if_any_one_may_fail() {
    let zoned = |change: fn(&mut Facts)| {
        after(|facts| {
            facts.nodes = (1..=6).map(|id| Node { zone: format!("z{}", id % 3), ..node(id) }).collect();
            facts.viewleaders.iter_mut().for_each(|viewleader| viewleader.zone = format!("z{}", viewleader.id % 3));
            facts.zones = ZoneSafety { suffice: true, may_fail: MayFail::Zone, ..ZoneSafety::default() };
            change(facts);
            facts.troubles = alarms(facts);
        })
    };
    let safe = zoned(|_| {});
    assert_eq!((may_fail(&safe), safe.troubles.len()), (MayFail::Zone, 0));
    assert!(verdict(&safe).afterwards.starts_with("Any one zone may fail without harm."));

    let crowded = zoned(|facts| facts.viewleaders[0].zone = "z2".into());
    assert_eq!((may_fail(&crowded), verdict(&crowded).level), (MayFail::Node, Level::Fine));
    assert!(
        crowded.troubles[0].what.contains("too many are in zone z2") && !verdict(&crowded).afterwards.contains("zone")
    );
    assert_eq!(may_fail(&zoned(|facts| facts.viewleaders[0].is_reachable = false)), MayFail::Node);
    assert_eq!(may_fail(&zoned(|facts| facts.viewleaders[0].zone.clear())), MayFail::Node, "it may be in any zone");

    let closed = verdict(&zoned(|facts| {
        (facts.nodes[2].duty, facts.nodes[5].duty, facts.zones.exposed) = (Duty::Cordoned, Duty::Cordoned, 7);
    }));
    assert_eq!(
        (closed.sentence.as_str(), closed.command.as_str()),
        ("No zone may fail yet.", "dhtctl node uncordon n3")
    );

    let down = verdict(&zoned(|facts| (facts.nodes[2].alive, facts.nodes[5].alive) = (false, false)));
    assert_eq!(down.sentence, "Zone z0 is down: n3 and n6 are dead. Nothing is lost.");
    assert_eq!(
        down.afterwards,
        "Or add a storage node in zone z0, and then let it take over: dhtctl node remove n3 n6"
    );
}

/// Guards against "is being replaced" when that is over or can't happen, and against advice that leads nowhere.
#[test]
fn a_node_is_being_replaced_only_while_its_replicas_are_rebuilt() {
    let gone = || Node { is_replaced: true, ..dead(3) };
    let with = |third: Node, change: fn(&mut Facts)| {
        verdict(&after(|facts| {
            facts.nodes = vec![node(1), node(2), third, node(4)];
            change(facts);
        }))
    };
    let underway = with(gone(), |_| {});
    assert_eq!(underway.sentence, "n3 is being replaced.");
    assert_eq!(
        underway.afterwards,
        "You can still start n3 again on 10.0.3.2 with `sudo systemctl restart storaged`. If it won't come back: dhtctl node remove n3"
    );

    let cordoned = with(gone(), |facts| facts.nodes[3].duty = Duty::Cordoned);
    assert_eq!(cordoned.sentence, "n3 is dead. Nothing is lost.");
    assert_eq!(
        cordoned.afterwards,
        "Or let the cordoned nodes accept replicas with `dhtctl node uncordon n4`. They take over after: dhtctl node remove n3"
    );

    let replaced = || Node { is_empty: true, replicas: 0, ..gone() };
    let over = with(replaced(), |_| {});
    assert_eq!(over.sentence, "n3 is dead. Nothing is lost.");
    assert_eq!(over.afterwards, "If it won't come back, remove it: dhtctl node remove n3");
    assert_eq!(over.meaning, "Users notice nothing. It holds no replicas: other nodes have them all.");
    let sick = with(Node { sickness: Some(Sickness::Disabled("it hangs".into())), ..replaced() }, |_| {});
    assert!(sick.afterwards.ends_with("dhtctl node remove n3"), "{sick:?}");

    // The replaced node hides no other problem, and starting it would cure none.
    let missing = with(replaced(), |facts| facts.viewleaders[1].is_reachable = false);
    assert_eq!(missing.sentence, "Viewleader v2 is missing.");
    assert_eq!(
        with(replaced(), |facts| facts.partitions.without_majority = 1).advice,
        "See which, and what can be saved:"
    );
}

/// Guards against a command under "Start … again" that starts a new server or gives the old one up, and against advice that offers
/// only the removal of a server.
#[test]
fn a_dead_server_is_first_started_again_and_by_no_other_command() {
    let with_spare =
        |third: Node, duty| after(|facts| facts.nodes = vec![node(1), node(2), third, Node { duty, ..node(4) }]);
    let paused = Facts { is_paused: true, ..with_spare(dead(3), Duty::Active) };
    let mut outage = with_dead([2, 3]);
    outage.partitions.without_majority = 256;
    let missing = after(|facts| facts.viewleaders[1].is_reachable = false);
    let mut leaderless = Facts { has_leader: false, ..missing.clone() };
    leaderless.viewleaders[2].is_reachable = false;
    for (mut facts, program, otherwise) in [
        (with_dead([3]), "storaged", "dhtctl node remove n3"),
        (
            with_spare(dead(3), Duty::Active),
            "storaged",
            "in 10 min. If it won't come back, replace it now: dhtctl node remove n3",
        ),
        (with_spare(dead(3), Duty::Cordoned), "storaged", "dhtctl node uncordon n4"),
        (
            with_spare(Node { is_empty: true, is_replaced: true, ..dead(3) }, Duty::Active),
            "storaged",
            "dhtctl node remove n3",
        ),
        (paused, "storaged", "dhtctl rebalance resume"),
        (outage, "storaged", "dhtctl recover"),
        (missing, "viewleader", "dhtctl leaders remove 2"),
        (leaderless, "viewleader", "2 of 3"),
    ] {
        let known = verdict(&facts);
        facts.nodes.iter_mut().for_each(|node| node.started_by = StartedBy::Unknown);
        facts.viewleaders[1].started_by = StartedBy::Unknown;
        for (verdict, command) in
            [(known, format!("sudo systemctl restart {program}")), (verdict(&facts), String::new())]
        {
            assert!(verdict.advice.starts_with("Start ") && verdict.afterwards.contains(otherwise), "{verdict:?}");
            assert_eq!(verdict.command, command, "{verdict:?}");
        }
    }
}

/// Guards against `systemctl` in the playground, where no unit exists.
#[test]
fn on_a_single_machine_the_command_starts_the_same_server_again() {
    let here = |port: u64| format!("127.0.0.1:{port}");
    let mut facts = with_dead([3]);
    for (viewleader, port) in facts.viewleaders.iter_mut().zip(39000..) {
        (viewleader.address, viewleader.http_address) = (here(port), here(port + 80));
        viewleader.started_by = StartedBy::Command { data_dir: format!("/tmp/a b/{}", viewleader.name) };
    }
    facts.nodes[2].address = here(38002);
    facts.nodes[2].http_address = here(13802);
    facts.nodes[2].zone = "$(reboot)".into();
    facts.nodes[2].started_by = StartedBy::Command { data_dir: "/tmp/s3".into() };
    facts.nodes[2].flags =
        ["--http=0.0.0.0:13802", "--redis=127.0.0.1:6379", "--config=/tmp/a b"].map(String::from).into();
    let about_node = verdict(&facts);
    assert_eq!(about_node.advice, "Start n3 again:");
    assert_eq!(
        about_node.command,
        "dhtctl storaged --data-dir=/tmp/s3 --listen=127.0.0.1:38002 --zone='$(reboot)' --http=0.0.0.0:13802 \
         --redis=127.0.0.1:6379 '--config=/tmp/a b' --leaders=127.0.0.1:39000,127.0.0.1:39001,127.0.0.1:39002"
    );
    facts.nodes[2] = node(3);
    facts.viewleaders[1].is_reachable = false;
    assert_eq!(
        verdict(&facts).command,
        "dhtctl viewleader --data-dir='/tmp/a b/v2' --name=v2 --listen=127.0.0.1:39001 --http=127.0.0.1:39081"
    );
}

/// Guards against counting on a viewleader that answers, but can't confirm changes.
#[test]
fn a_viewleader_that_is_behind_does_not_count() {
    let mut facts = healthy();
    facts.zones.may_fail = MayFail::Zone;
    facts.viewleaders.iter_mut().for_each(|viewleader| viewleader.zone = format!("z{}", viewleader.id));
    assert_eq!(may_fail(&facts), MayFail::Zone);
    facts.viewleaders[1].is_behind = true;
    assert_eq!(may_fail(&facts), MayFail::Node);
    let [alarm] = &alarms(&facts)[..] else { panic!("{:?}", alarms(&facts)) };
    assert!(alarm.what.starts_with("viewleader 2 (10.0.2.1:39000) is behind"), "{alarm:?}");
    let Verdict { sentence, meaning, .. } = verdict(&facts);
    assert_eq!(sentence, "Viewleader v2 is behind.");
    assert!(meaning.contains("If another one fails now"), "{meaning}");

    // One of five may be behind, or missing, and leave one to spare. Both together don't.
    facts.viewleaders.extend([4, 5].map(|id| Viewleader { id, is_reachable: true, ..Viewleader::default() }));
    assert!(verdict(&facts).meaning.ends_with("Another viewleader could fail as well."));
    facts.viewleaders[0].is_reachable = false;
    assert!(verdict(&facts).meaning.contains("If another one fails now"));
}

/// Each of these alone makes `dhtctl status` say something else than `healthy` or `whole`, or needs an operator.
const FLAWS: &[fn(&mut Facts, usize)] = &[
    |facts, _| facts.has_leader = false,
    |facts, _| facts.halted = true,
    |facts, _| facts.has_map = false,
    |facts, _| facts.is_paused = true,
    |facts, _| facts.replication = 4,
    |facts, at| facts.restore = Some([Restore::Running, Restore::Interrupted][at % 2]),
    |facts, at| facts.troubles.push(Severity::ALL[1 + at].because("look")),
    |facts, at| facts.viewleaders[at].is_reachable = false,
    |facts, at| facts.viewleaders[at].is_joining = true,
    |facts, at| facts.viewleaders[at].is_behind = true,
    |facts, at| facts.nodes[at].alive = false,
    |facts, at| (facts.nodes[at].alive, facts.nodes[at].is_empty) = (false, true),
    |facts, at| facts.nodes[at].has_reported = false,
    |facts, at| facts.nodes[at].low_space = true,
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Disabled("it hangs".into())),
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Unreachable(vec![NodeId(9)])),
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Crashing),
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Stalling),
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Damaged),
    |facts, at| facts.nodes[at].sickness = Some(Sickness::Behind),
    |facts, at| facts.partitions.without_majority = 1 + at,
    |facts, at| facts.partitions.unreported = 1 + at,
    |facts, at| facts.partitions.without_primary = 1 + at,
    |facts, at| facts.partitions.without_confirmation = 1 + at,
    |facts, at| facts.partitions.unserved = 1 + at,
    |facts, at| facts.nodes[at].is_silent = true,
    |facts, _| facts.stuck_moves.push("the move of p1 to n4 makes no progress".into()),
    |facts, at| facts.partitions.without_room = 1 + at,
    |facts, at| facts.partitions.incomplete = 1 + at,
    |facts, at| facts.partitions.unsettled = 1 + at,
    |facts, at| (facts.zones.suffice, facts.zones.exposed) = (true, 1 + at),
];

const HARMLESS: &[fn(&mut Facts, usize)] = &[
    |facts, _| facts.troubles.push(Severity::Notice.because("a namespace is full")),
    |facts, at| facts.nodes[at].arriving = 7,
    |facts, at| facts.nodes[at].is_preferred = true,
    |facts, at| facts.nodes[at].zone = "west".into(),
    |facts, at| facts.zones.unknown.push(facts.nodes[at].id),
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// P56 (all right). Guards against a flaw, or a mixture of flaws, that no case knows of.
    #[test]
    fn everything_is_all_right_exactly_if_nothing_is_wrong(
        flaws in vec((0..FLAWS.len(), 0..3usize), 0..4),
        harmless in vec((0..HARMLESS.len(), 0..3usize), 0..3),
    ) {
        let mut facts = healthy();
        flaws.iter().for_each(|(flaw, at)| FLAWS[*flaw](&mut facts, *at));
        harmless.iter().for_each(|(change, at)| HARMLESS[*change](&mut facts, *at));
        let verdict = verdict(&facts);
        prop_assert_eq!(verdict.level == Level::Fine, flaws.is_empty(), "{:?}", verdict);
        prop_assert_eq!(verdict.sentence == "Everything is all right.", flaws.is_empty());
        let is_calm = verdict.meaning.to_lowercase().contains("users notice nothing");
        let is_calm = is_calm || verdict.meaning.starts_with("Every key can be read and written");
        prop_assert_eq!(verdict.claims.is_served, is_calm, "{:?}", verdict);
        prop_assert!(!is_calm || facts.partitions.unserved == 0, "{:?}", verdict);
    }
}

/// Guards against "every key can be written" while a tenant's writes are refused.
#[test]
fn full_namespaces_are_an_exception_to_all_right() {
    use types::health::{Task, Usage};
    let task = |(name, used_bytes, quota_bytes)| Task {
        usage: Some(Usage { used_bytes, quota_bytes, ..Usage::default() }),
        ..Task::new(Task::NAMESPACE, name)
    };
    let tasks = [("shop", 9, 9), ("unread", 0, 0), ("roomy", 8, 9), ("bank", 10, 9)].map(task);
    let with = |tasks| verdict(&after(|facts| facts.full_namespaces = viewcore::tasks::full_namespaces(tasks)));
    assert_eq!(with(&tasks).level, Level::Fine);
    assert!(with(&tasks).meaning.starts_with("2 namespaces are full, and refuse new values. Every other key can"));
    assert!(with(&tasks[..3]).meaning.starts_with("Namespace shop is full"));
    assert!(with(&tasks[1..3]).meaning.starts_with("Every key can be read and written"));
}

/// Guards against advice to restart servers that have never run.
#[test]
fn a_new_group_is_told_to_start_its_other_founders() {
    let mut facts = Facts { viewleaders: healthy().viewleaders, is_new: true, ..Facts::default() };
    facts.viewleaders[1..].iter_mut().for_each(|viewleader| viewleader.is_reachable = false);
    assert_eq!(verdict(&facts).advice, "Start the viewleader at 10.0.2.1:39000, with the same --peers.");
    let said = format!("{:?} {:?}", verdict(&facts), alarms(&facts));
    assert!(said.contains("viewleader 3 (10.0.3.1:39000) is missing") && !said.contains("again"), "{said}");
}
