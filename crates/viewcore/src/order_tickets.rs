//! [`OrderTickets`]: keeps an operator's order that arrives late from undoing a newer one.
//!
//! A client draws a ticket from the leader, and sends it with its order. An order is carried out only if no order with
//! the same or a newer ticket has been. A refused client that still wants its order carried out draws a new ticket.
//!
//! Tickets are not replicated. They are valid only in the process and the Raft term that issued them. Whatever an earlier
//! term has put into the log comes before the orders of this one.

/// The tickets of one viewleader process. 0 is never a ticket.
#[derive(Clone, Debug)]
pub struct OrderTickets {
    raft_term: u64,
    /// The valid tickets are those after `used`, up to and including `issued`.
    used: u64,
    issued: u64,
}

impl OrderTickets {
    /// `random` decides where the numbers begin, so that tickets of other processes are not valid here.
    pub fn new(random: u64) -> OrderTickets {
        // Half of the range is left for counting.
        let start = random / 2;
        OrderTickets { raft_term: 0, used: start, issued: start }
    }

    /// A ticket that is newer than all others.
    pub fn issue(&mut self, raft_term: u64) -> u64 {
        self.enter(raft_term);
        self.issued += 1;
        self.issued
    }

    /// Whether the order with this ticket may be carried out. If so, this ticket and all older ones are void.
    pub fn redeem(&mut self, raft_term: u64, ticket: u64) -> bool {
        self.enter(raft_term);
        let is_valid = self.used < ticket && ticket <= self.issued;
        if is_valid {
            self.used = ticket;
        }
        is_valid
    }

    fn enter(&mut self, raft_term: u64) {
        if raft_term > self.raft_term {
            (self.raft_term, self.used) = (raft_term, self.issued);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an order that is carried out twice, or after a newer one.
    #[test]
    fn a_ticket_voids_itself_and_older_ones() {
        let mut tickets = OrderTickets::new(0);
        let [first, second, third] = [(); 3].map(|()| tickets.issue(1));
        assert!(!tickets.redeem(1, third + 1), "an invented ticket would void those that are yet to come");
        assert!(tickets.redeem(1, second));
        assert!(!tickets.redeem(1, second) && !tickets.redeem(1, first));
        assert!(tickets.redeem(1, third));
    }

    /// Guards against an order that is carried out after those that another leader has accepted in between.
    #[test]
    fn a_ticket_ends_with_its_term_and_its_process() {
        let mut tickets = OrderTickets::new(u64::MAX);
        let old = tickets.issue(1);
        assert!(!tickets.clone().redeem(3, old));
        let new = tickets.issue(3);
        assert!(!tickets.redeem(3, old) && tickets.redeem(3, new));

        let mut restarted = OrderTickets::new(77);
        restarted.issue(1);
        assert!(!restarted.redeem(1, old));
    }
}
