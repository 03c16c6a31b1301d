//! Cuts links between servers. Clients can still reach all servers.

use super::FaultContext;
use crate::error::Error;
use crate::network::LinkState;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CutShape {
    /// One server is cut off from all others.
    Isolated,
    /// One server cannot send to the others, or cannot receive from them.
    OneWay,
    /// The servers are split into two halves.
    Halves,
    /// Only one server can reach both halves.
    Bridge,
    /// Cuts nothing. For testing that the harness notices.
    Nothing,
}

pub(super) async fn run(context: &mut FaultContext<'_>, shape: CutShape) -> Result<String, Error> {
    let (target, links) = choose(context, shape)?;
    let before = context.cluster.network().affected(&links)?;
    context.begin(target);
    context.cluster.set_links(&links, LinkState::Cut)?;
    context.hold().await;
    let blocked = context.cluster.network().affected(&links)? - before;
    let unit = context.cluster.network().unit();
    context.cluster.clear_faults()?;
    context.end();
    match blocked {
        0 => Err(Error::NotLanded("the cut blocked nothing".to_owned())),
        blocked => Ok(format!("{} links blocked {blocked} {unit}", links.len())),
    }
}

/// Picks the links to cut, with a description.
fn choose(context: &mut FaultContext<'_>, shape: CutShape) -> Result<(String, Vec<(usize, usize)>), Error> {
    let mut all = context.cluster.running(None);
    context.random.shuffle(&mut all);
    let between = |ones: &[usize], others: &[usize]| -> Vec<(usize, usize)> {
        let there = ones.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
        let back = ones.iter().flat_map(|one| others.iter().map(move |other| (*other, *one)));
        there.chain(back).collect()
    };
    let one = context.choose(None)?;
    let others: Vec<usize> = all.iter().copied().filter(|index| *index != one).collect();
    let middle = others.len() / 2;
    let names = |indices: &[usize]| context.cluster.names(indices);
    Ok(match shape {
        CutShape::Isolated => (names(&[one]), between(&[one], &others)),
        CutShape::OneWay => {
            let mute = context.random.percent(50);
            let link = |other: &usize| if mute { (one, *other) } else { (*other, one) };
            let links = others.iter().map(link).collect();
            (format!("{} {}", context.name(one), if mute { "cannot send" } else { "cannot receive" }), links)
        }
        CutShape::Halves => {
            let (left, right) = all.split_at(all.len() / 2);
            (format!("{} | {}", names(left), names(right)), between(left, right))
        }
        CutShape::Bridge => {
            let (left, right) = others.split_at(middle);
            (format!("{} | {} by {}", names(left), names(right), names(&[one])), between(left, right))
        }
        CutShape::Nothing => ("nothing".to_owned(), Vec::new()),
    })
}
