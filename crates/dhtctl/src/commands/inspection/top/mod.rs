//! `top`: nodes, requests, partitions, namespaces and moves, live. [`page`] draws them.
//!
//! The figures are those of the web console, but they come from calls that every user may make.

mod page;
mod partitions;
mod short_names;
mod tenants;
mod view;

use crate::commands::inspection::status::{fronts, health};
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format};
use crate::terminal::waiting;
use clap::Args;
use client::PartitionSurvey;
use daemon::{Exit, Failure};
use page::{Figures, Page};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::Duration;
use tenants::{Selection, Tenant};
use tokio::sync::mpsc;
use types::health::Usage;
use view::View;

const REFRESH_EVERY: Duration = Duration::from_secs(1);

pub(crate) const HELP: &str = "Keys: q quits, the arrows scroll, / filters the namespaces, and s sorts them. Without a terminal, one page is printed.\n\n\
    Requests are counted and timed at the storage nodes, so the way from and to the client is not included.\n\n\
    The busiest and the largest partitions are shown with the key or hash tag that accounts for most of their requests or bytes, if \
    there is one and you may read it.";

#[derive(Clone, Debug, Args)]
pub(crate) struct TopFlags {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: &TopFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.cluster)?;
    let view = View { selection: flags.selection.clone(), ..View::default() };
    let survey = admin.partition_survey();
    let figures = fetch(&admin, &survey).await?;
    let health = health(&figures.status);
    let is_live = std::io::stdout().is_terminal() && std::io::stdin().is_terminal();
    if globals.output != Format::Table || !is_live {
        return output::print(
            globals.output,
            || Page::new(&figures, &view).to_text(),
            || as_json(&figures, health, &view.selection),
            || vec![health.to_owned()],
        );
    }
    let cannot = |error: std::io::Error| Failure::unavailable(format!("cannot use this terminal: {error}"));
    waiting::end();
    let mut terminal = ratatui::try_init().map_err(cannot)?;
    let outcome = watch(&mut terminal, &admin, &survey, figures, view).await;
    ratatui::restore();
    outcome.map_err(cannot)
}

async fn fetch(admin: &Admin, survey: &PartitionSurvey) -> Result<Figures, Failure> {
    let (status, moves) = tokio::try_join!(admin.status(), admin.moves())?;
    let partitions = survey.ask(status.cluster, status.nodes.iter().map(|node| &node.info)).await;
    Ok(Figures { status, moves, partitions })
}

async fn watch(
    terminal: &mut DefaultTerminal,
    admin: &Admin,
    survey: &PartitionSurvey,
    mut figures: Figures,
    mut view: View,
) -> std::io::Result<Exit> {
    let mut events = read_events();
    let mut failure = None;
    let fetch_soon = || async {
        tokio::time::sleep(REFRESH_EVERY).await;
        fetch(admin, survey).await
    };
    let mut next = Box::pin(fetch_soon());
    loop {
        terminal.draw(|frame| {
            let page = Page::new(&figures, &view);
            Page { failure: failure.as_deref(), is_live: true, ..page }.draw(frame);
        })?;
        // Keys are answered at once, also while the cluster is not.
        tokio::select! {
            fetched = &mut next => {
                next = Box::pin(fetch_soon());
                match fetched {
                    Ok(fetched) => {
                        figures = fetched;
                        failure = None;
                    }
                    Err(why) => failure = Some(why.message),
                }
            }
            event = events.recv() => match event {
                None => return Ok(Exit::Done),
                Some(Event::Key(key)) if quits(&key, &view) => return Ok(Exit::Done),
                Some(Event::Key(key)) => {
                    let rows = view.selection.apply(&figures.status.tasks, None).len().max(figures.status.nodes.len());
                    view.press(key.code, rows);
                }
                Some(_) => {}
            },
        }
    }
}

fn quits(key: &KeyEvent, view: &View) -> bool {
    let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_interrupt || !view.is_typing && matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}

/// Reads keys on a thread of its own, because that blocks. The thread ends with the process.
fn read_events() -> mpsc::Receiver<Event> {
    let (read, events) = mpsc::channel(16);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if read.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}

/// The fields of `usage`, and one more.
fn with_usage(field: &str, value: &str, usage: Usage) -> Value {
    let mut fields = json!(usage);
    fields[field] = value.into();
    fields
}

fn as_json(figures: &Figures, health: &str, selection: &Selection) -> Value {
    let Figures { status, moves, partitions } = figures;
    let now = status.traffic.last().copied().unwrap_or_default();
    let node = |node: &client::NodeStatus| {
        json!({
            "node": node.info.id.0, "address": node.info.address, "alive": node.info.alive, "requests": node.requests,
            "primaries": node.primaries, "partitions": node.partitions, "keys": node.keys, "bytes": node.bytes,
        })
    };
    let tenant = |tenant: Tenant<'_>| {
        let mut fields = with_usage("name", tenant.name, tenant.usage);
        fields["state"] = tenant.state.into();
        fields
    };
    json!({
        "health": health, "reads": now.reads, "writes": now.writes, "p50_us": now.p50_us, "p99_us": now.p99_us,
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
        "fronts": fronts(status).map(|front| with_usage("address", &front.address, front.usage())).collect::<Vec<_>>(),
        "namespaces": selection.apply(&status.tasks, None).into_iter().map(tenant).collect::<Vec<_>>(),
        "top_partitions": partitions::as_json(partitions),
        "moves": { "underway": moves.underway.len(), "planned": moves.planned.len() },
    })
}
