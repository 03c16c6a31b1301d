//! P38 (tasks).

use types::health::{Program, Severity, Task};
use viewcore::tasks::{Programs, Roster, SILENCE_MAX_MS};

/// One member. Its two clocks show the same.
#[derive(Clone, Default)]
struct Member {
    programs: Programs,
    roster: Roster,
}

impl Member {
    fn hear(&mut self, program: Program, now_ms: u64) {
        self.programs.report(program, &mut self.roster, now_ms, now_ms);
    }

    /// For each task that is not done.
    fn troubles(&self, now_ms: u64) -> Vec<Option<Severity>> {
        let tasks = self.programs.tasks(&self.roster, (now_ms, now_ms), true);
        tasks.into_iter().map(|task| task.trouble.map(|trouble| trouble.severity)).collect()
    }
}

fn front(id: u64, trouble: Option<Severity>) -> Program {
    let task = Task { trouble: trouble.map(|it| it.because("something")), ..Task::new(Task::NAMESPACE, "shop") };
    Program { id, kind: Program::FRONT.into(), tasks: vec![task], ..Program::default() }
}

fn leaving(id: u64) -> Program {
    Program { is_leaving: true, ..front(id, None) }
}

/// Guards against an alarm while another front serves, and against none when the last one is gone.
#[test]
fn users_notice_only_the_last_front() {
    let mut member = Member::default();
    member.hear(front(1, None), 0);
    member.hear(front(2, Some(Severity::Disabling)), 0);
    assert_eq!(member.troubles(0), [Some(Severity::Notice)]);
    member.hear(leaving(1), 1);
    assert_eq!(member.troubles(1), [Some(Severity::Failure)]);
    member.hear(front(2, None), 2);
    assert_eq!(member.troubles(2 + SILENCE_MAX_MS), [None]);
    assert_eq!(member.troubles(3 + SILENCE_MAX_MS), [Some(Severity::Failure)]);
    assert_eq!(
        member.programs.tasks(&member.roster, (3 + SILENCE_MAX_MS, 0), false)[0].trouble,
        None,
        "the leader is new"
    );
}

/// Guards against a lasting alarm because a program's last report has overtaken an earlier one.
#[test]
fn a_late_report_does_not_undo_the_last_one() {
    let mut member = Member::default();
    member.hear(leaving(1), 0);
    member.hear(front(1, None), 1);
    assert_eq!(member.troubles(9 * SILENCE_MAX_MS), [Some(Severity::Notice)]);
}

/// Guards against a task that is forgotten with its leader, and against one that returns with a member that was away.
#[test]
fn the_latest_change_wins_whoever_has_heard_it() {
    let (mut leader, mut away) = (Member::default(), Member::default());
    leader.hear(front(1, None), 5_000);
    assert!(away.roster.merge(&leader.roster, 5_000));
    assert_eq!(away.troubles(5_000), [Some(Severity::Failure)]);
    // Even if the clock has gone back.
    assert!(leader.roster.finish(&Task::new(Task::NAMESPACE, "shop"), 10));
    assert!(!leader.roster.merge(&away.roster, 6_000));
    assert!(away.roster.merge(&leader.roster, 6_000));
    assert_eq!((leader.troubles(6_000), away.troubles(6_000)), (vec![], vec![]));
    assert!(away.roster.merge(&Roster::default(), u64::MAX), "tasks that are done are forgotten some day");
    assert_eq!(away.roster, Roster::default());
}

fn serving(names: impl IntoIterator<Item = String>) -> Program {
    Program { tasks: names.into_iter().map(|name| Task::new(Task::NAMESPACE, name)).collect(), ..front(1, None) }
}

/// Guards against a roster that grows with each removed namespace, and against a task that returns once its end is forgotten.
#[test]
fn tasks_that_are_done_take_a_bounded_room() {
    let (mut leader, mut near, mut away) = (Member::default(), Member::default(), Member::default());
    leader.hear(serving(["stays".to_owned(), "goes".to_owned()]), 1_000);
    away.roster.merge(&leader.roster, 1_000);
    leader.roster.finish(&Task::new(Task::NAMESPACE, "goes"), 1_001);
    let mut sizes = Vec::new();
    for now_ms in 10_000..12_000 {
        leader.hear(serving([now_ms.to_string()]), now_ms);
        leader.roster.finish(&Task::new(Task::NAMESPACE, now_ms.to_string()), now_ms);
        near.roster.merge(&leader.roster, now_ms);
        sizes.push(serde_json::to_vec(&leader.roster).unwrap().len());
    }
    assert_eq!(sizes[500], sizes[1_999]);
    // The clock goes back, and the others don't know the new task yet.
    leader.hear(serving(["new".to_owned()]), 5_000);
    assert!(!leader.roster.merge(&away.roster, 5_000) && !leader.roster.merge(&near.roster, 5_000));
    for member in [&mut near, &mut away] {
        member.roster.merge(&leader.roster, 5_000);
        let tasks = member.programs.tasks(&member.roster, (5_000, 5_000), true);
        assert_eq!(Vec::from_iter(tasks.iter().map(|task| &task.name)), ["new", "stays"]);
        assert_eq!(member.roster, leader.roster);
    }
}

/// Guards against a task that a full roster drops without a word.
#[test]
fn a_task_without_room_is_listed_with_a_warning() {
    let mut member = Member::default();
    member.hear(serving((0..16_385).map(|number| number.to_string())), 0);
    let troubles = member.troubles(0);
    assert_eq!(troubles.len(), 16_385);
    assert_eq!(Vec::from_iter(troubles.into_iter().flatten()), [Severity::Warning]);
}

/// Guards against a backup that looks current because its process lives, and against one that a new leader forgets.
#[test]
fn a_backup_is_judged_by_its_age() {
    let (mut programs, mut roster) = (Programs::default(), Roster::default());
    let archiver = |id, age_ms| Program {
        id,
        tasks: vec![Task { age_ms, ..Task::new(Task::BACKUP, "/b") }],
        ..Program::default()
    };
    let at = |programs: &Programs, roster: &Roster, ms| {
        let task = programs.tasks(roster, (ms, ms), true).remove(0);
        (task.age_ms, task.trouble.map(|trouble| trouble.severity))
    };
    programs.report(archiver(1, None), &mut roster, 600_000, 600_000);
    assert_eq!(at(&programs, &roster, 600_000), (None, Some(Severity::Notice)));
    assert!(programs.report(archiver(1, Some(1_000)), &mut roster, 611_000, 611_000));
    assert!(!programs.report(archiver(2, None), &mut roster, 612_000, 612_000), "a standby changes the roster");
    assert_eq!(at(&programs, &roster, 612_000), (Some(2_000), None));
    programs.report(archiver(1, Some(90_000)), &mut roster, 700_000, 700_000);
    assert_eq!(at(&programs, &roster, 700_000), (Some(90_000), Some(Severity::Warning)));
    assert_eq!(at(&Programs::default(), &roster, 700_000), (Some(100_000), Some(Severity::Warning)));
}

/// Guards against a dead archiver that looks current until the date of a wrong wall clock, and against a lasting trouble that the
/// backup's age hides.
#[test]
fn neither_a_wrong_clock_nor_new_points_hide_the_trouble_of_a_backup() {
    const DAY_MS: u64 = 86_400_000;
    let severity_after = |reported: Option<Severity>, later_ms: u64| {
        let (mut programs, mut roster) = (Programs::default(), Roster::default());
        let trouble = reported.map(|severity| severity.because("deletes are refused"));
        let tasks = vec![Task { age_ms: Some(0), trouble, ..Task::new(Task::BACKUP, "/b") }];
        programs.report(Program { tasks, ..Program::default() }, &mut roster, 0, 3 * DAY_MS);
        programs.tasks(&roster, (later_ms, DAY_MS + later_ms), true).remove(0).trouble.map(|trouble| trouble.severity)
    };
    assert_eq!(severity_after(None, 1_000), None);
    assert_eq!(severity_after(None, 61_000), Some(Severity::Warning));
    assert_eq!(severity_after(Some(Severity::Warning), 1_000), None);
    assert_eq!(severity_after(Some(Severity::Failure), 1_000), Some(Severity::Warning));
    assert_eq!(severity_after(Some(Severity::Notice), 1_000), Some(Severity::Notice));
}

fn front_at(id: u64, address: &str) -> Program {
    Program { tenants_address: address.to_owned(), ..front(id, None) }
}

/// Guards against a death that leaves no trace, and against an alarm that nothing ends.
#[test]
fn a_dead_front_is_named_until_it_is_replaced() {
    let mut member = Member::default();
    let dead = |member: &Member, now_ms| member.programs.dead_fronts(now_ms).join(" ");
    for now_ms in [0, 1_000] {
        (1..=3).for_each(|id| member.hear(front_at(id, &format!("host{id}:1")), now_ms));
    }
    member.hear(Program { is_leaving: true, ..front_at(3, "host3:1") }, 2_000);
    member.hear(front_at(1, "host1:1"), 20_000);
    assert_eq!(dead(&member, 20_000), "host2:1");
    assert_eq!(dead(&member, 30_000), "host2:1 host1:1");
    assert_eq!(dead(&member, 3_700_000), "");
    member.hear(front_at(4, "host1:1"), 30_000);
    assert_eq!(dead(&member, 30_000), "host2:1", "a restart replaces only its own predecessor");
    member.hear(front_at(5, "host5:1"), 31_000);
    assert_eq!(dead(&member, 31_000), "");
}

/// Guards against an alarm that grows with each restart of a front that gets a new address, as pods do.
#[test]
fn a_series_of_fronts_leaves_only_its_last_one() {
    for lifetime_ms in [1_000, 5_000, 20_000] {
        let mut member = Member::default();
        for now_ms in (0..10 * lifetime_ms).step_by(500) {
            let id = now_ms / lifetime_ms;
            member.hear(front_at(id, &format!("host{id}:1")), now_ms);
            assert!(member.programs.dead_fronts(now_ms).is_empty(), "{lifetime_ms}, {now_ms}");
        }
        assert_eq!(member.programs.dead_fronts(1_000_000), ["host9:1"]);
    }
}

/// Guards against 500 alarms that each blame a tenant.
#[test]
fn one_cause_is_one_line() {
    let task = |number: u32| {
        let trouble = (number > 0).then(|| Severity::Disabling.because("the store doesn't answer"));
        Task { trouble, ..Task::new(Task::NAMESPACE, format!("t{number}")) }
    };
    let mut member = Member::default();
    member.hear(Program { tasks: (0..500).map(task).collect(), ..front(1, None) }, 0);
    let lines = |now_ms| {
        let tasks = member.programs.tasks(&member.roster, (now_ms, now_ms), true);
        Vec::from_iter(viewcore::tasks::lines(&tasks, &[]).into_iter().map(|line| line.what))
    };
    assert_eq!(lines(0), ["namespace t1: the store doesn't answer (the same goes for 498 others)"]);
    assert!(matches!(&lines(60_000)[..], [line] if line.starts_with("no front serves 500 namespaces")));
}

/// Guards against a new tenant that is missing or listed twice, and against an alarm for a namespace that no client can use yet.
#[test]
fn a_namespace_without_credentials_is_listed_but_needs_no_front() {
    let unserved = |name| Task { usage: Some(Default::default()), ..Task::new(Task::UNSERVED, name).done() };
    let for_tenants = |id| Program { tasks: vec![unserved("new"), unserved("shop")], ..front(id, None) };
    let listed = |member: &Member, now_ms| {
        let tasks = member.programs.tasks(&member.roster, (now_ms, now_ms), true);
        Vec::from_iter(tasks.iter().map(|task| format!("{}: {}", task.name, task.absence().unwrap_or_default())))
    };
    let mut member = Member::default();
    // The first front has a port for `shop`.
    member.hear(front(1, None), 0);
    member.hear(for_tenants(2), 5_000);
    member.hear(for_tenants(3), 5_000);
    assert_eq!(listed(&member, 1 + SILENCE_MAX_MS), ["shop: not served", "new: no credentials"]);
    assert_eq!(member.troubles(1 + SILENCE_MAX_MS), [Some(Severity::Failure), None]);
    assert_eq!(listed(&member, 9 * SILENCE_MAX_MS), ["shop: not served"]);
}
