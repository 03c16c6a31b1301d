//! P74 (one request for each node): puts the answers of many partitions into one.
//!
//! A partition that refuses, or whose page finds no room, is left out. The client asks for it again. Only an answer without any
//! partition is a refusal, so each request either makes progress or tells why not.

use crate::answer::Answer;
use crate::primary::pages::ITEM_BYTES;
use types::limits::RANGE_ANSWER_BYTES;
use types::{Page, PartitionId, RangePart, RangePurpose};

/// An answer that is not complete yet. `Refusal` is how the driver describes an error.
#[derive(Debug)]
pub struct Gathering<Refusal> {
    purpose: RangePurpose,
    /// How many partitions have not answered.
    open: usize,
    parts: Vec<RangePart>,
    bytes: usize,
    first_refusal: Option<Refusal>,
}

impl<Refusal> Gathering<Refusal> {
    /// For so many partitions, at least one.
    pub fn new(purpose: RangePurpose, partitions: usize) -> Gathering<Refusal> {
        Gathering { purpose, open: partitions, parts: Vec::with_capacity(partitions), bytes: 0, first_refusal: None }
    }

    /// The size of the keys and values so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes what a partition has answered to [`Event::read_range`](crate::Event::read_range). Returns the whole answer after the
    /// last partition.
    pub fn add(&mut self, partition: PartitionId, answer: Result<Answer, Refusal>) -> Option<Result<Answer, Refusal>> {
        match answer {
            Ok(Answer::Page(page)) => self.add_page(RangePart::new(partition, page)),
            // A check that fails is the only other answer.
            Ok(_) => self.parts.push(RangePart { has_changed: true, ..RangePart::new(partition, Page::default()) }),
            Err(refusal) => drop(self.first_refusal.get_or_insert(refusal)),
        }
        self.have_answered(1)
    }

    /// As [`Gathering::add`], for one or more [glances](crate::Glances). They have no keys.
    pub fn add_glances(&mut self, mut parts: Vec<RangePart>) -> Option<Result<Answer, Refusal>> {
        let count = parts.len();
        self.parts.append(&mut parts);
        self.have_answered(count)
    }

    fn have_answered(&mut self, partitions: usize) -> Option<Result<Answer, Refusal>> {
        self.open -= partitions;
        (self.open == 0).then(|| match self.first_refusal.take() {
            Some(refusal) if self.parts.is_empty() => Err(refusal),
            _ => Ok(Answer::RangeParts(std::mem::take(&mut self.parts))),
        })
    }

    fn add_page(&mut self, mut part: RangePart) {
        if self.purpose == RangePurpose::Count {
            part.page.items = Vec::new();
        }
        if self.bytes < RANGE_ANSWER_BYTES || part.page.items.is_empty() {
            self.bytes += part.page.items.iter().map(|item| ITEM_BYTES + item.bytes()).sum::<usize>();
            self.parts.push(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::PageItem;

    fn page(value_bytes: usize) -> Result<Answer, &'static str> {
        let item =
            PageItem { name: "k".into(), seq: types::Seq(1), value: Some(vec![0; value_bytes].into()), lifetime: None };
        Ok(Answer::Page(Page { items: vec![item], ..Page::default() }))
    }

    fn gathered(answers: Vec<Result<Answer, &'static str>>) -> Result<Vec<u32>, &'static str> {
        let mut gathering = Gathering::new(RangePurpose::List, answers.len());
        let mut wholes: Vec<_> =
            (0..).zip(answers).map(|(id, answer)| gathering.add(PartitionId(id), answer)).collect();
        let Answer::RangeParts(parts) = wholes.pop().unwrap().unwrap()? else { panic!("another kind of answer") };
        assert!(wholes.iter().all(Option::is_none), "only the last partition completes it");
        Ok(parts.iter().map(|part| part.partition.0).collect())
    }

    /// Guards against a partition that counts as empty because it has not answered, and against an answer of any size.
    #[test]
    fn an_answer_has_only_the_partitions_that_it_serves() {
        assert_eq!(gathered(vec![Err("moved"), page(1), Err("busy")]), Ok(vec![1]));
        assert_eq!(gathered(vec![Err("moved"), Err("busy")]), Err("moved"));
        assert_eq!(gathered(vec![page(1 << 20), page(1 << 20), page(1)]), Ok(vec![0, 1]));
    }
}
