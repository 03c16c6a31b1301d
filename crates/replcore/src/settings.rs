//! The limits of a replica. They bound memory and repetition; safety depends on none of them.

/// The limits of one replica. Times are counted in [`Event::Tick`](crate::Event::Tick)s.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// Bytes of log entries in one message.
    pub message_bytes_max: usize,
    /// Bytes of log entries sent to one follower and not answered yet.
    pub window_bytes_max: usize,
    /// Bytes of log entries appended and not committed yet. Beyond this, writes are refused as overloaded.
    pub uncommitted_bytes_max: usize,
    /// P28 (request IDs): memory for remembered requests. Beyond this, writes are refused as overloaded until old
    /// requests may be forgotten.
    pub requests_bytes_max: usize,
    /// Requests that wait for a confirmation or a lock. Beyond this, requests are refused as overloaded.
    pub reads_waiting_max: usize,
    /// Locks whose newest fencing token the partition remembers. Beyond this, the primary asks which of them are not
    /// held any more, in order to forget them.
    pub fence_records_max: usize,
    /// Bytes of records in one chunk of a snapshot.
    pub chunk_bytes_max: usize,
    /// P109 (refills): the driver answers [`Effect::WantTurn`](crate::Effect::WantTurn). Otherwise refills leave at once.
    pub takes_turns: bool,
    /// Bytes of the log kept for replicas that are behind. A replica that needs more gets a snapshot.
    pub log_bytes_max: usize,
    /// Bytes of trimmed entries kept in memory for watchers.
    pub history_bytes_max: usize,
    /// P96 (snapshots of ranges): bytes of old values that one snapshot may keep. Beyond this, it ends.
    pub old_values_bytes_max: usize,
    /// P101 (index of names): bytes that the index may take. With 0, there is none.
    pub names_bytes_max: usize,
    /// Time without an answer before a message is repeated. It doubles with each repetition, up to sixteen times this.
    pub resend_ticks: u32,
    /// Time without new entries before a follower is told in a message of its own what is committed. New entries tell it
    /// anyway, so under load such messages would only cost time.
    pub quiet_ticks: u32,
    /// Time without progress before a primary reports that it is stuck, and between two such reports.
    pub stuck_ticks: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            message_bytes_max: 1 << 20,
            window_bytes_max: 8 << 20,
            uncommitted_bytes_max: 64 << 20,
            requests_bytes_max: 8 << 20,
            reads_waiting_max: 100_000,
            fence_records_max: 256,
            chunk_bytes_max: 256 << 10,
            takes_turns: false,
            log_bytes_max: 16 << 20,
            history_bytes_max: 256 << 10,
            old_values_bytes_max: 64 << 20,
            names_bytes_max: 0,
            resend_ticks: 5,
            quiet_ticks: 1,
            stuck_ticks: 25,
        }
    }
}
