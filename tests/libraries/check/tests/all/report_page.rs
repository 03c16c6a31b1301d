//! The page of a small report, as text. `UPDATE_GOLDENFILES=1 cargo test -p check report_page` updates it. Look at the
//! page in a browser, in light and dark mode, before you commit it.

use check::report::{
    Excerpt, ExcerptOperation, FaultSpan, Operations, Report, Second, Verdict, Wait, WaitCause, WorkloadResult, html,
    wait_list,
};
use std::path::Path;

fn fault(kind: &str, target: &str, began_ms: u64, ended_ms: u64, recovery_ms: Option<u64>) -> FaultSpan {
    let landed = Some("the process was gone".to_owned());
    let did = |done, unknown| Operations { done, not_done: 0, unknown };
    let operations = [("registers", did(2_140, 3)), ("sets", did(900, 0))];
    let operations = operations.map(|(name, operations)| (name.to_owned(), operations)).into();
    let (kind, target) = (kind.to_owned(), target.to_owned());
    FaultSpan { kind, target, began_ms, ended_ms, landed, recovery_ms, operations }
}

/// Two waits with one cause, and one that outlasts it.
fn waits() -> Vec<Wait> {
    let what = "a partition had no majority: node 1 was paused, node 3 was down".to_owned();
    let causes = vec![WaitCause { what, began_ms: 15_000, ended_ms: 18_500 }];
    let wait = |subject: &str, waited_ms| Wait {
        subject: subject.to_owned(),
        began_ms: 15_000,
        waited_ms,
        causes: causes.clone(),
        unexplained_ms: None,
        evidence: Vec::new(),
    };
    let evidence = vec!["19.00 s s2: the primary makes no progress".to_owned()];
    vec![wait("p10", 3_600), Wait { unexplained_ms: Some(4_400), evidence, ..wait("p4", 7_900) }, wait("p9", 3_700)]
}

/// A minute with five faults, one of them without effect, and a stale read.
fn small() -> Report {
    let faults = vec![
        fault("kill", "node 3", 6_000, 9_000, Some(1_240)),
        fault("pause", "node 1", 15_000, 21_500, Some(7_900)),
        fault("kill", "node 2", 28_000, 31_000, Some(980)),
        FaultSpan { landed: None, ..fault("cut", "node 1 -> node 4", 38_000, 44_000, None) },
        fault("fsync slow", "node 5 <disk>", 40_000, 52_000, Some(2_100)),
    ];
    let second = |at_s: u32| {
        let is_hit =
            faults.iter().any(|f| (f.began_ms..f.ended_ms.min(f.began_ms + 2_000)).contains(&(u64::from(at_s) * 1000)));
        let done = if is_hit { 180 } else { 1_900 + u64::from(at_s * 37 % 160) };
        let p50_us = 1_400 + u64::from(at_s * 53 % 300);
        let slow = if is_hit { 90 } else { 1 };
        Second {
            at_s,
            done,
            not_done: u64::from(at_s.is_multiple_of(9)) * 12,
            unknown: if is_hit { 40 } else { 0 },
            p50_us,
            p99_us: p50_us * 4 * slow,
            max_us: p50_us * 9 * slow,
        }
    };
    let operation =
        |client, began_us, ended_us, text: &str| ExcerptOperation { client, began_us, ended_us, text: text.to_owned() };
    let piece = Excerpt {
        title: "key hot-3 is not linearizable".to_owned(),
        operations: vec![
            operation(4, 31_000_000, Some(31_001_900), "put hot-3 = \"a\" → version 41"),
            operation(7, 31_001_200, None, "put hot-3 = \"<b>\" → unknown"),
            operation(2, 31_004_000, Some(31_006_000), "get hot-3 → \"<b>\" at version 42"),
            operation(4, 31_007_000, Some(31_008_100), "get hot-3 → \"a\" at version 41"),
        ],
    };
    let held = |name: &str, operations| WorkloadResult {
        name: name.to_owned(),
        operations,
        verdict: Verdict::Held,
        sentence: format!("{operations} operations are all explained"),
        violation: None,
    };
    let registers = WorkloadResult {
        verdict: Verdict::Violated,
        sentence: "the history of key hot-3 is not linearizable: a read saw version 41 after version 42".to_owned(),
        violation: Some(piece),
        ..held("registers", 58_213)
    };
    Report {
        verdict: Verdict::Violated,
        sentence: "registers: the history of key hot-3 is not linearizable".to_owned(),
        seed: 18_446_744_073_709_551_615,
        command: "dht-chaos run --seed 18446744073709551615 --minutes 1 --faults 'kill,pause,cut,fsync slow'"
            .to_owned(),
        began: "2026-03-01T12:00:00Z".to_owned(),
        seconds: 60,
        nodes: 5,
        viewleaders: 3,
        timeline: (0..60).map(second).collect(),
        faults,
        waits: waits(),
        workloads: vec![registers, held("sets", 21_400), held("counters", 30_000)],
    }
}

/// Guards against unintended changes of the page.
#[test]
fn the_page_matches_the_golden_file() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/report.html");
    let page = html(&small());
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    let first = page.lines().zip(golden.lines()).find(|(new, old)| new != old);
    assert!(page == golden, "the page differs from {}: {first:#?}", path.display());
}

/// Guards against an unexplained wait that is hidden among explained ones.
#[test]
fn waits_share_a_row_only_if_they_share_their_cause() {
    let expected = "  Waits of more than 3 s: 3. Unexplained: 1. The longest: 7.90 s.
  at 0:15, up to 3.70 s: p9 p10
      for 3.50 s, a partition had no majority: node 1 was paused, node 3 was down
  at 0:15, up to 7.90 s: p4
      UNEXPLAINED for 4.40 s
      for 3.50 s, a partition had no majority: node 1 was paused, node 3 was down
        19.00 s s2: the primary makes no progress
";
    assert_eq!(wait_list(&small().waits), expected);
}

/// Guards against JSON that loses something or is hard for other programs to read.
#[test]
fn json_can_be_read_back() {
    let report = small();
    let json = report.to_json();
    assert_eq!(Report::from_json(&json).unwrap(), report);
    for verdict in ["held", "violated"] {
        assert!(json.contains(&format!("\"verdict\": \"{verdict}\"")), "{json}");
    }
    assert_eq!(serde_json::to_string(&Verdict::FaultsDidNotLand).unwrap(), "\"faults_did_not_land\"");
    let error = Report::from_json("{}").unwrap_err().to_string();
    assert!(error.starts_with("not the report of a run: missing field `verdict`"), "{error}");
}

/// Guards against text that becomes HTML, and against external resources.
#[test]
fn the_page_uses_no_external_resources() {
    const EVIL: &str = "</title></svg><script src=//evil>\"'&";
    let mut report = small();
    let workload = &mut report.workloads[0];
    for text in
        [&mut workload.name, &mut workload.sentence, &mut report.sentence, &mut report.command, &mut report.began]
    {
        EVIL.clone_into(text);
    }
    let wait = &mut report.waits[1];
    for text in [&mut wait.subject, &mut wait.causes[0].what, &mut wait.evidence[0]] {
        EVIL.clone_into(text);
    }
    let fault = &mut report.faults[0];
    EVIL.clone_into(&mut fault.kind);
    EVIL.clone_into(&mut fault.target);
    report.faults[1].landed = Some(EVIL.to_owned());
    let piece = workload.violation.as_mut().unwrap();
    EVIL.clone_into(&mut piece.title);
    EVIL.clone_into(&mut piece.operations[0].text);
    let page = html(&report);
    assert!(!page.contains("<script") && !page.contains("evil>"), "markup came through");
    assert_eq!(page.matches("</title>").count(), page.matches("<title>").count());
    for outside in ["http:", "https:", "url(//", "@import", "src="] {
        assert!(!html(&small()).contains(outside), "{outside}");
    }
}

/// Guards against a page that breaks with an empty, long or odd report.
#[test]
fn empty_and_odd_reports_have_a_page() {
    let mut report = small();
    (report.faults, report.timeline, report.workloads) = (Vec::new(), Vec::new(), Vec::new());
    assert!(html(&report).contains("Neither a fault nor any load was recorded."));

    let mut report = small();
    let last = report.timeline[59].clone();
    report.timeline = (0..100_000).map(|at_s| Second { at_s, ..last.clone() }).collect();
    report.seconds = 100_000;
    let piece = report.workloads[0].violation.as_mut().unwrap();
    piece.operations = (0..5_000).map(|i| ExcerptOperation { began_us: i, ..piece.operations[0].clone() }).collect();
    piece.operations[0].ended_us = Some(0);
    assert!(html(&report).len() < 400_000, "{}", html(&report).len());

    let mut report = small();
    for fault in &mut report.faults {
        (fault.began_ms, fault.ended_ms, fault.recovery_ms) = (u64::MAX, 0, Some(u64::MAX));
    }
    for second in &mut report.timeline {
        (second.done, second.p50_us, second.p99_us, second.max_us) = (0, 0, 0, u64::MAX);
    }
    report.workloads[0].violation = Some(Excerpt::default());
    let page = html(&report);
    assert!(!page.contains("NaN") && !page.contains("inf"), "a figure that can't be drawn");
}
