//! Which lists and changes of jobs are possible.
//!
//! A job's value is the number of its moves, and each move takes it to the next place. So one list of a job tells every later
//! change of its keys.

use client::ScanItem;
use std::collections::BTreeMap;

pub(super) const JOBS: usize = 6;
const PLACES: [&str; 3] = ["todo", "doing", "done"];

/// For each job, how often it has moved.
pub(super) type Moves = [u64; JOBS];

pub(super) struct Board {
    pub(super) prefix: String,
}

pub(super) fn moves_in(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

impl Board {
    /// Where a job is after so many moves.
    pub(super) fn key(&self, job: usize, moves: u64) -> String {
        format!("{}{}/{job}", self.prefix, PLACES[moves as usize % PLACES.len()])
    }

    pub(super) fn keys_of(&self, job: usize) -> [String; PLACES.len()] {
        std::array::from_fn(|place| self.key(job, place as u64))
    }

    /// Each job must be there once, at its place, and must have made the moves that were `known` before the list began. The keys
    /// must ascend.
    pub(super) fn judge(&self, items: &[ScanItem], known: &Moves) -> Result<Moves, String> {
        let wrong = |why: String| {
            let show = |item: &ScanItem| {
                let name = item.key.strip_prefix(self.prefix.as_bytes()).unwrap_or(&item.key);
                format!("{}={}", name.escape_ascii(), item.value.escape_ascii())
            };
            format!("a list {why}: {}", items.iter().map(show).collect::<Vec<_>>().join(" "))
        };
        if !items.is_sorted_by(|one, other| one.key < other.key) {
            return Err(wrong("is out of order".to_owned()));
        }
        let mut moves = Moves::default();
        for job in 0..JOBS {
            let is_job = |item: &ScanItem| moves_in(&item.value).filter(|moves| item.key == self.key(job, *moves));
            moves[job] = match items.iter().filter_map(is_job).collect::<Vec<_>>()[..] {
                [found] if found >= known[job] => found,
                [_] => return Err(wrong(format!("lacks move {} of job {job}, which was known before", known[job]))),
                ref found => return Err(wrong(format!("has job {job} {} times", found.len()))),
            };
        }
        if items.len() == JOBS { Ok(moves) } else { Err(wrong("has a key that is no job".to_owned())) }
    }

    /// The changes that follow a list.
    pub(super) fn changes_after(&self, listed: &Moves) -> NextChanges {
        let mut next = BTreeMap::new();
        for (job, moves) in listed.iter().copied().enumerate() {
            next.insert(self.key(job, moves).into(), NextChange { job, by_move: moves + 1, is_put: false });
            for by_move in moves + 1..moves + PLACES.len() as u64 {
                next.insert(self.key(job, by_move).into(), NextChange { job, by_move, is_put: true });
            }
        }
        NextChanges(next)
    }
}

struct NextChange {
    job: usize,
    by_move: u64,
    is_put: bool,
}

/// For each key, the only change that can come next.
pub(super) struct NextChanges(BTreeMap<Vec<u8>, NextChange>);

impl NextChanges {
    pub(super) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        let next = self.0.get_mut(key).ok_or("that is no key of a job")?;
        if value.map(moves_in) != next.is_put.then_some(Some(next.by_move)) {
            let kind = if next.is_put { "put" } else { "deletion" };
            return Err(format!("the key's next change is the {kind} of move {}", next.by_move));
        }
        next.by_move += if next.is_put { 1 } else { PLACES.len() as u64 - 1 };
        next.is_put = !next.is_put;
        Ok(())
    }

    /// Names a change of these moves that has not come yet.
    pub(super) fn missing(&self, known: &Moves) -> Option<String> {
        let (key, next) = self.0.iter().find(|(_, next)| next.by_move <= known[next.job])?;
        Some(format!("move {} at {}", next.by_move, key.escape_ascii()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Seq;

    fn list(board: &Board, jobs: impl IntoIterator<Item = (usize, u64)>) -> Vec<ScanItem> {
        let item = |(job, moves): (usize, u64)| {
            let (key, value) = (board.key(job, moves).into(), moves.to_string().into());
            ScanItem { key, value, version: Seq(1), lifetime: None }
        };
        let mut items: Vec<_> = jobs.into_iter().map(item).collect();
        items.sort_by(|one, other| one.key.cmp(&other.key));
        items
    }

    /// Guards against a judge that accepts half of a move, an old list, or any order.
    #[test]
    fn a_list_has_each_job_once_and_in_order() {
        let (board, known) = (Board { prefix: "jobs/".to_owned() }, [0, 1, 2, 3, 4, 5]);
        let all = || known.into_iter().enumerate();
        let why = |items: Vec<ScanItem>| board.judge(&items, &known).unwrap_err();
        assert_eq!(board.judge(&list(&board, all()), &known), Ok(known));
        assert!(why(list(&board, all().skip(1))).contains("job 0 0 times"));
        assert!(why(list(&board, all().chain([(2, 3)]))).contains("job 2 2 times"));
        assert!(why(list(&board, all().take(5).chain([(5, 4)]))).contains("lacks move 5"));
        assert!(why(list(&board, all().chain([(JOBS, 0)]))).contains("no job"));
        assert!(why(list(&board, all()).into_iter().rev().collect()).contains("out of order"));
    }

    /// Guards against a judge that overlooks a repeated change, or a key that came and went unreported.
    #[test]
    fn a_watch_misses_and_repeats_nothing() {
        let mut next = Board { prefix: String::new() }.changes_after(&[0; JOBS]);
        let known = [1, 0, 0, 0, 0, 0];
        assert!(next.apply(b"todo/0", Some(b"0")).is_err());
        assert!(next.apply(b"doing/0", Some(b"4")).is_err());
        next.apply(b"doing/0", Some(b"1")).unwrap();
        assert_eq!(next.missing(&known).unwrap(), "move 1 at todo/0");
        next.apply(b"todo/0", None).unwrap();
        assert_eq!(next.missing(&known), None);
        assert!(next.apply(b"todo/0", None).is_err());
        next.apply(b"todo/0", Some(b"3")).unwrap();
    }
}
