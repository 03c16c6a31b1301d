//! A process for the tests of compactions and repairs: `store-script ENGINE STEP…`, on the store in `state`. It exits with 1 if the
//! store doesn't open or has failed, and panics if it gives a wrong answer.

use engine::{ApplyBatch, Engine, EngineError, EngineOptions, Keyspace, VersionedChange};
use std::error::Error;
use std::path::Path;
use types::{EntryId, Generation, PartitionId, RecordKey, Seq, Term};

const KEYS: u8 = 20;
const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (kind, steps) = arguments.split_first().ok_or("name an engine")?;
    let open =
        || Ok::<_, Box<dyn Error>>(engine::open(Path::new("state"), Some(kind.parse()?), &EngineOptions::default())?);
    // Threads that exist already would not be traced.
    if steps.first().is_some_and(|step| step == "traced") {
        faults::power::report_calls()?;
    }
    let mut store = open()?;
    for step in steps {
        match step.as_str() {
            "traced" => {}
            "fill" => fill(&*store)?,
            "compact" => drop(store.compact(&|| Ok(()))),
            "repair" => {
                let _may_fail = store.rebuild();
                drop(store);
                store = open()?;
            }
            "read" => read(&*store)?,
            "pause" => rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::STOP)?,
            _ => panic!("unknown step: {step}"),
        }
    }
    Ok(())
}

/// Short values and long ones.
fn value(key: u8) -> Vec<u8> {
    vec![key; 300 * usize::from(key)]
}

fn fill(store: &dyn Engine) -> Result<(), EngineError> {
    let change =
        |key| VersionedChange { key: RecordKey::user(vec![key].into()), value: Some(value(key).into()), seq: Seq(1) };
    let through = EntryId { term: Term(1), seq: Seq(1) };
    store.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes: (0..KEYS).map(change).collect() }])?;
    store.checkpoint()
}

fn read(store: &dyn Engine) -> Result<(), EngineError> {
    for key in 0..KEYS {
        let found = store.get(KEYSPACE, &RecordKey::user(vec![key].into()))?;
        assert!(found.is_some_and(|found| found.value == value(key)), "key {key} is lost");
    }
    Ok(())
}
