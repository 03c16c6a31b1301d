//! `batch`: many reads and writes of single keys from a file, with several of them under way at once.
//!
//! The lines are spread over lanes by their keys, and each lane works through its lines in order. So a `get` sees the `put`
//! before it. The results are printed in the order of the lines.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers;
use crate::terminal::output::{self, Format, Lines};
use crate::terminal::progress::Progress;
use bytes::Bytes;
use clap::Args;
use client::{Client, DeleteOutcome, Error, Found};
use daemon::input::{self, Text, TextLines};
use daemon::{Exit, Failure};
use restore::key_lines::LINE_BYTES_MAX;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::path::PathBuf;
use tokio::sync::{mpsc, oneshot};
use types::Condition;

/// Requests that are under way at once.
const LANES: usize = 64;
/// Lines whose results have not been printed yet.
const WAITING_MAX: usize = 4 * LANES;
const READ_AHEAD_MAX: usize = 16;

#[derive(Clone, Debug, Args)]
#[command(after_help = "Each line is one of:\n\
    \x20 set KEY VALUE   (or put, setr)\n\
    \x20 get KEY\n\
    \x20 delete KEY\n\
    \x20 # a comment\n\
    Write a key or value that contains spaces as a JSON string: \"like this\\n\".\n\n\
    Lines with the same key are executed in order. Unlike a transaction, each line takes effect by itself. The exit \
    code is 1 if a key was not found.")]
pub(crate) struct BatchFlags {
    /// The file with the lines; `-` reads them from standard input.
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Request {
    Put(Bytes, Bytes),
    Get(Bytes),
    Delete(Bytes),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    Stored,
    Deleted,
    Found(Found),
    NotFound,
}

type Answer = oneshot::Receiver<Result<Outcome, Error>>;

pub(crate) async fn run(globals: &GlobalFlags, flags: BatchFlags) -> Result<Exit, Failure> {
    let client = globals.connect_for_keys(&flags.cluster).await?;
    let unreadable = |error| Failure::usage(format!("can't read {}: {error}", flags.file.display()));
    execute(client, globals.output, read_lines(input::open(&flags.file).map_err(unreadable)?)).await
}

/// Reads lines on a thread of its own, because standard input may block.
fn read_lines(source: impl Read + Send + 'static) -> mpsc::Receiver<std::io::Result<String>> {
    let (read, lines) = mpsc::channel(READ_AHEAD_MAX);
    std::thread::spawn(move || {
        TextLines::new(Text::new(source, None), LINE_BYTES_MAX).try_for_each(|line| read.blocking_send(line))
    });
    lines
}

async fn execute(
    client: Client,
    format: Format,
    mut lines: mpsc::Receiver<std::io::Result<String>>,
) -> Result<Exit, Failure> {
    let lanes: Vec<_> = (0..LANES).map(|_| start_lane(client.clone())).collect();
    let lane_of = RandomState::new();
    let mut waiting: VecDeque<(usize, Request, Answer)> = VecDeque::new();
    let (mut output, mut exit) = (Lines::new(), Exit::Done);
    let mut problem = None;
    let progress = Progress::of_printed_keys();
    for number in 1.. {
        let request = match lines.recv().await {
            None => break,
            Some(Ok(line)) => parse(&line),
            Some(Err(error)) => Err(error.to_string()),
        };
        match request {
            Ok(None) => continue,
            Ok(Some(request)) => {
                let (answer, answered) = oneshot::channel();
                let lane = lane_of.hash_one(request.key()) as usize % LANES;
                waiting.push_back((number, request.clone(), answered));
                // A lane ends only with this function.
                let _ended = lanes[lane].send((request, answer)).await;
                progress.add(1);
            }
            Err(why) => {
                problem = Some(Failure::usage(format!("line {number}: {why}; the lines before it were executed")));
                break;
            }
        }
        while waiting.len() >= WAITING_MAX {
            exit = print_next(&mut waiting, format, &mut output).await?.unwrap_or(exit);
        }
    }
    while !waiting.is_empty() {
        exit = print_next(&mut waiting, format, &mut output).await?.unwrap_or(exit);
    }
    output.flush()?;
    problem.map_or(Ok(exit), Err)
}

/// Prints the oldest result. Returns an exit code if it is not the normal one.
async fn print_next(
    waiting: &mut VecDeque<(usize, Request, Answer)>,
    format: Format,
    output: &mut Lines,
) -> Result<Option<Exit>, Failure> {
    let Some((number, request, answer)) = waiting.pop_front() else { return Ok(None) };
    let outcome = answer.await.map_err(|_| Failure::bug("a request of a batch has no result"))?;
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => {
            output.flush()?;
            let Failure { exit, message } = to_failure(error);
            let message = format!("line {number}: {message}; later lines may have been executed");
            return Err(Failure::new(exit, message));
        }
    };
    output.line(&text(format, request.key(), &outcome))?;
    Ok((outcome == Outcome::NotFound).then_some(Exit::NotFound))
}

fn start_lane(client: Client) -> mpsc::Sender<(Request, oneshot::Sender<Result<Outcome, Error>>)> {
    let (requests, mut waiting) = mpsc::channel::<(Request, oneshot::Sender<_>)>(WAITING_MAX);
    tokio::spawn(async move {
        while let Some((request, answer)) = waiting.recv().await {
            // Sending fails if the command has ended after an earlier failure.
            let _failed = answer.send(request.execute(&client).await);
        }
    });
    requests
}

impl Request {
    fn key(&self) -> &Bytes {
        let (Request::Put(key, _) | Request::Get(key) | Request::Delete(key)) = self;
        key
    }

    async fn execute(self, client: &Client) -> Result<Outcome, Error> {
        match self {
            Request::Put(key, value) => client.put(key, value, Condition::None).await.map(|_| Outcome::Stored),
            Request::Get(key) => Ok(client.get(key).await?.map_or(Outcome::NotFound, Outcome::Found)),
            Request::Delete(key) => Ok(match client.delete(key, Condition::None).await? {
                DeleteOutcome::NotFound => Outcome::NotFound,
                DeleteOutcome::Done(_) | DeleteOutcome::ConditionFailed(_) => Outcome::Deleted,
            }),
        }
    }
}

/// `None` for an empty line.
fn parse(text: &str) -> Result<Option<Request>, String> {
    let line = parsers::line(text)?;
    let bytes = |word: &String| Bytes::copy_from_slice(word.as_bytes());
    match line.request() {
        None => Ok(None),
        Some(("set", [key, value])) => Ok(Some(Request::Put(bytes(key), bytes(value)))),
        Some(("get", [key])) => Ok(Some(Request::Get(bytes(key)))),
        Some(("delete", [key])) => Ok(Some(Request::Delete(bytes(key)))),
        _ => Err("expected `set KEY VALUE`, `get KEY` or `delete KEY`, with double quotes around spaces".to_owned()),
    }
}

fn text(format: Format, key: &Bytes, outcome: &Outcome) -> Vec<u8> {
    let word = match outcome {
        Outcome::Stored => "stored",
        Outcome::Deleted => "deleted",
        Outcome::Found(_) => "found",
        Outcome::NotFound => "not_found",
    };
    match (format, outcome) {
        (Format::Json, _) => {
            let mut object: Value = json!({ "key": output::json_bytes(key), "outcome": word });
            if let Outcome::Found(found) = outcome {
                object["value"] = output::json_bytes(&found.value);
                object["version"] = found.version.0.into();
            }
            output::json_line(&object).into_bytes()
        }
        (Format::Raw, Outcome::Found(found)) => found.value.to_vec(),
        (Format::Raw, _) => Vec::new(),
        (Format::Table, Outcome::Found(found)) => {
            format!("{} = {}", output::text_bytes(key), output::text_bytes(&found.value)).into_bytes()
        }
        (Format::Table, Outcome::NotFound) => format!("not found: {}", output::text_bytes(key)).into_bytes(),
        (Format::Table, _) => format!("{word} {}", output::text_bytes(key)).into_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Seq;

    /// Guards against a typo that is taken for another request.
    #[test]
    fn each_line_is_one_request() {
        let key = Bytes::from_static(b"a b");
        assert_eq!(parse(r#"put "a b" 1"#), Ok(Some(Request::Put(key.clone(), Bytes::from_static(b"1")))));
        assert_eq!(parse(r#"get "a b" # comment"#), Ok(Some(Request::Get(key))));
        assert_eq!(parse("  # only a comment"), Ok(None));
        for wrong in ["put a", "put a b c", "get", "sett a 1", "delete a b", "get \"a"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    /// Guards against changes that break scripts.
    #[test]
    fn each_result_is_one_line() {
        let key = Bytes::from_static(b"k");
        let found = Outcome::Found(Found { value: Bytes::from_static(b"v"), version: Seq(3) });
        assert_eq!(text(Format::Table, &key, &found), b"k = v");
        assert_eq!(text(Format::Raw, &key, &found), b"v");
        assert_eq!(text(Format::Json, &key, &found), br#"{"key":"k","outcome":"found","value":"v","version":3}"#);
        assert_eq!(text(Format::Table, &key, &Outcome::NotFound), b"not found: k");
        assert_eq!(text(Format::Table, &key, &Outcome::Stored), b"stored k");
    }
}
