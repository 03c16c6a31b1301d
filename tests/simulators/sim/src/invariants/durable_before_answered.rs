//! P2 (durable before answered): an answer leaves only when what it confirms is on disk.

use super::Site;
use super::site::Verdict;
use replcore::{Body, Message};
use types::NodeId;

pub(super) fn check(site: Site<'_>, message: &Message, primary: Option<NodeId>) -> Verdict {
    let (term, logs) = (message.term, site.logs());
    let durable = &logs.durable;
    let promised = || {
        if durable.promised < term {
            return Err(format!(
                "sends {} for {term}, but the promise on disk is {}",
                message.body.name(),
                durable.promised
            ));
        }
        Ok(())
    };
    match &message.body {
        Body::Sealed { last, .. } => {
            promised()?;
            // The primary of that term may have replaced the entry since.
            if !durable.holds(*last) && durable.last().term < term {
                return Err(format!("sealed {last:?}, but the log on disk ends with {:?}", durable.last()));
            }
        }
        Body::Appended { seq } => {
            promised()?;
            // This may answer an entry accepted before a higher promise. The primary of the later term may have
            // replaced the entry, after its takeover had seen it.
            if durable.last().seq < *seq && durable.last().term <= term {
                return Err(format!("confirms {seq} of {term}, but the log on disk ends with {:?}", durable.last()));
            }
            let its = primary.and_then(|n| site.at(n)).filter(|its| its.written.promised == term);
            let (Some(its), Some(own)) = (its, durable.get(*seq)) else { return Ok(()) };
            // P11 (one content per term and seq): a primary that crashed may have lost the last entries that it sent. Then
            // its term is over.
            let differs = its.written.get(*seq).is_some_and(|there| there != own && there.id.term >= own.id.term);
            if durable.promised == term && differs {
                return Err(format!("confirms {own:?} of {term}, but its primary has {:?}", its.written.get(*seq)));
            }
        }
        // P103 (early answers).
        Body::Early { seq, .. } if !durable.holds(types::EntryId { term, seq: *seq }) => {
            return Err(format!(
                "answers early for {seq} of {term}, but the log on disk ends with {:?}",
                durable.last()
            ));
        }
        Body::Fetched { .. } => promised()?,
        Body::Confirmed { .. } if logs.written.promised > term => {
            return Err(format!("confirms {term}, but has promised {}", logs.written.promised));
        }
        _ => {}
    }
    Ok(())
}
