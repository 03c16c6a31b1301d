//! P38 (tasks): the reports of programs without a disk.

use super::LeadersService;
use types::ErrorCode;
use types::health::{Program, Severity};
use wire::convert::error;
use wire::old_servers::TOO_OLD;
use wire::v1;

impl LeadersService {
    /// Records a report. Only the leader does that.
    pub(super) fn take_report(&self, report: v1::Program) -> Result<v1::ReportReply, v1::Error> {
        // P57 (etcd's locks): such a front grants a key that another front may still withdraw.
        let is_old_front = report.kind == Program::FRONT && !report.notes_callers;
        let mut program = Program::from(report);
        if !is_old_front {
            self.introductions.tasks().report(program);
            return Ok(v1::ReportReply { error: None, all_note_callers: true });
        }
        // The front goes on serving whatever the answer is, so the status has to name it.
        let why = format!("it can give a lock to two holders, because it is {TOO_OLD}");
        program.troubles.push(Severity::Warning.because(why.clone()));
        self.introductions.tasks().report(program);
        Err(error(ErrorCode::Refused, why))
    }
}
