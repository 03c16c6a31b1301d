//! The stories: which programs run on which lines, what goes wrong, and what is promised then.

use crate::faults::{Fault, Weather};
use crate::network::{Host, Line, Network, address};
use crate::programs::{Ledger, Process, Promised, TIMEOUT, ask_for_status};
use crate::programs::{connections, keys, large_values, lists, locks, snapshots, watches};
use crate::servers::{Cluster, NODES, VIEWLEADERS};
use crate::world::{Report, World, ms};
use futures::future::{join, join_all};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// What a run is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Story {
    /// The servers are well, but clients can't reach some of them.
    Cuts,
    /// One server at a time fails.
    Failovers,
    /// Two faults at a time, of any kind.
    Storm,
    /// One process takes thousands of locks at once, and the leader changes.
    Crowd,
    /// The same with 10,000 locks. Only if it is asked for.
    Throng,
    /// Large values on a thin or a long line.
    Lines,
    /// A client that has reached only one node can reach all servers again.
    Return,
    /// A distant holder of a lock is cut from the leader, at any moment between two renewals. Only if it is asked for.
    Detour,
    /// A client is cut from all servers while its watches load. Only if it is asked for.
    Outage,
    /// Programs list and change groups of keys, while one server at a time fails or is cut from them.
    Lists,
    /// Programs leave their watches unread, or resume them later, while one server at a time fails.
    Breaks,
    /// A new process is far away, has a slow name server, or gets addresses that don't answer.
    Arrival,
    /// A download fills the deep queue of a line, beside a lock and small requests.
    Queue,
    /// A client's connections are refused, or get no answer, for a moment and then for long.
    Blackout,
}

impl Story {
    pub fn of_seed(seed: u64) -> Story {
        use Story::{Arrival, Blackout, Breaks, Crowd, Cuts, Failovers, Lines, Lists, Queue, Return, Storm};
        const TURNS: [Story; 10] = [Cuts, Failovers, Storm, Lines, Crowd, Lists, Lists, Storm, Lines, Return];
        match seed % 40 {
            18 | 38 => Breaks,
            19 => Arrival,
            33 => Queue,
            39 => Blackout,
            _ => TURNS[(seed % TURNS.len() as u64) as usize],
        }
    }
}

const CUTS: &[Fault] = &[Fault::CutFromNode, Fault::CutFromLeader, Fault::LostAnswers];
const FAILOVERS: &[Fault] =
    &[Fault::KillNode, Fault::KillNode, Fault::KillLeader, Fault::IsolateLeader, Fault::IsolateNode];
const OUTAGES: &[Fault] = &[Fault::IsolateClient, Fault::IsolateClient, Fault::Island, Fault::LoseMajority];
/// New faults begin for this long.
const WEATHER_TIME: Duration = Duration::from_secs(15);
/// After this time, a client has noticed that it can reach the servers directly.
const RETURN_MAX: Duration = Duration::from_secs(12);
/// After this time, a client that was dropped has closed its connections.
const CLOSING_MAX: Duration = Duration::from_secs(20);

/// Tells one story.
///
/// # Panics
/// If the machine has no temporary directory.
pub fn run(story: Story, seed: u64) -> Report {
    // Only connections fail here, not disks. So memory is as good, and its fsync is fast.
    let disk = Some(Path::new("/dev/shm")).filter(|memory| memory.is_dir());
    let directory = tempfile::tempdir_in(disk.map_or_else(std::env::temp_dir, Path::to_path_buf));
    let directory = directory.expect("a temporary directory");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs nothing").block_on(async {
        let (world, network) = (World::new(seed), Network::default());
        world.count("seeds");
        let cluster = Cluster::start(&world, &network, directory.path());
        let weather = Weather { world: world.fork(), network, cluster, clients: Vec::new() };
        let stage = Stage { story, ledger: Arc::default(), weather };
        world.in_time("the story", Duration::from_secs(600), stage.tell()).await;
        world.report()
    })
}

struct Stage {
    story: Story,
    ledger: Arc<Ledger>,
    weather: Weather,
}

impl Stage {
    async fn tell(mut self) -> Option<()> {
        let judge = self.start("judge", Line::default(), false).await?;
        keys::wait_for_cluster(&judge).await;
        match self.story {
            Story::Cuts => Box::pin(self.everyday(&judge, &[CUTS])).await?,
            Story::Failovers => Box::pin(self.everyday(&judge, &[FAILOVERS])).await?,
            Story::Storm => Box::pin(self.everyday(&judge, &[&[CUTS, FAILOVERS].concat(), OUTAGES])).await?,
            Story::Lists => Box::pin(self.lists(&judge)).await?,
            Story::Breaks => Box::pin(self.breaks(&judge)).await?,
            Story::Crowd => self.crowd(1100 + self.weather.world.below(400)).await?,
            Story::Throng => self.crowd(10_000).await?,
            Story::Lines => Box::pin(self.lines(&judge)).await?,
            Story::Detour => Box::pin(self.detour()).await?,
            Story::Outage => Box::pin(self.outage(&judge)).await?,
            Story::Arrival => Box::pin(self.arrival()).await?,
            Story::Queue => Box::pin(self.queue(&judge)).await?,
            Story::Blackout => Box::pin(self.blackout(&judge)).await?,
            Story::Return => Box::pin(self.return_to_direct_ways()).await?,
        }
        let Weather { world, network, clients, .. } = &self.weather;
        let (began, open) = (Instant::now(), || clients.iter().find(|client| network.connections_of(client) > 0));
        while let Some(client) = open() {
            if began.elapsed() > CLOSING_MAX {
                world.violated(
                    "nothing left behind",
                    format!("{client} has dropped its client, but is still connected"),
                );
                break;
            }
            sleep(ms(100)).await;
        }
        Some(())
    }

    /// A process that is `hidden` reaches only the door, which leads to one node or to all.
    async fn start(&mut self, host: Host, line: Line, is_hidden: bool) -> Option<Process> {
        let Weather { world, network, clients, .. } = &mut self.weather;
        network.set_line(host, line);
        let mut addresses = VIEWLEADERS.map(address).to_vec();
        if is_hidden {
            let backends = if self.story == Story::Failovers { &NODES[..] } else { &NODES[world.below(3) as usize..] };
            network.balance("door", backends);
            addresses = vec![address("door")];
            let is_refused = world.below(2) == 0;
            for server in VIEWLEADERS.into_iter().chain(NODES) {
                network.hide(host, server, is_refused);
            }
        }
        clients.extend(Some(host).filter(|host| *host != "judge"));
        world.note(format_args!("{host} has {line:?} and the addresses {addresses:?}"));
        let promised = match self.story {
            Story::Storm | Story::Outage => Promised::Safety,
            Story::Cuts if line.delay.is_zero() && !is_hidden => Promised::Speed,
            Story::Arrival if line.delay.is_zero() && line.look_up.is_zero() => Promised::Speed,
            _ => Promised::Progress,
        };
        Process::start(world.fork(), network, host, &addresses, promised, self.ledger.clone()).await
    }

    /// All small programs, in three processes. Each list of faults strikes beside the others.
    async fn everyday(&mut self, judge: &Process, faults: &[&[Fault]]) -> Option<()> {
        let world = self.weather.world.fork();
        let delayed = |least_ms, most_ms| Line::delayed(world.between_ms(least_ms, most_ms));
        let processes = [
            self.start("near", Line::default(), false).await?,
            self.start("far", delayed(20, 100), false).await?,
            self.start("hidden", delayed(0, 20), true).await?,
        ];
        let end = Instant::now() + WEATHER_TIME;
        let weathers = faults.iter().map(async |faults| {
            Weather { world: world.fork(), ..self.weather.clone() }.until(end, faults).await;
        });
        let weather = async {
            join_all(weathers).await;
            sleep(ms(3000)).await;
            self.ledger.close();
        };
        let processes = &processes;
        let programs = processes.iter().map(|process| {
            Box::pin(async move {
                tokio::join!(
                    locks::keep_a_lock(process),
                    locks::count_under_a_lock(process),
                    locks::register_and_leave(process),
                    locks::give_up_waiting(process),
                    locks::lock_in_one_step(process),
                    locks::wait_with_one_lease(process),
                    locks::list(process),
                    keys::sign_up(process),
                    keys::read_own_writes(process),
                    watches::keep_caches(process, processes),
                );
            })
        });
        join(weather, join_all(programs)).await;
        keys::judge_outcomes(judge).await;
        Some(())
    }

    async fn lists(&mut self, judge: &Process) -> Option<()> {
        lists::post_jobs(judge).await;
        let world = self.weather.world.fork();
        let line = |most_ms| Line::delayed(world.between_ms(0, most_ms));
        let processes = [
            self.start("near", line(1), false).await?,
            self.start("next", line(3), false).await?,
            self.start("far", line(40), false).await?,
        ];
        let weather = async {
            self.weather.clone().until(Instant::now() + WEATHER_TIME / 2, &[CUTS, FAILOVERS].concat()).await;
            self.ledger.close();
        };
        let programs = processes.iter().flat_map(|process| lists::BOARDS.map(|board| (process, board)));
        let programs = programs.map(|(process, board)| {
            Box::pin(async move {
                tokio::join!(
                    lists::move_jobs(process, board),
                    lists::list_jobs(process, board),
                    lists::follow_a_list(process, board),
                    Box::pin(snapshots::read_at_one_instant(process, board)),
                    Box::pin(snapshots::cache_jobs(process, board)),
                    lists::take_seats(process, board == lists::BOARDS[0]),
                );
            })
        });
        tokio::join!(
            weather,
            join_all(programs),
            watches::read_slowly(&processes[1]),
            snapshots::watch_moves(&processes[2])
        );
        Some(())
    }

    async fn breaks(&mut self, judge: &Process) -> Option<()> {
        let line = Line::delayed(self.weather.world.between_ms(0, 40));
        let process = self.start("far", line, false).await?;
        let weather = async {
            // The watches load first.
            sleep(ms(2000)).await;
            self.weather.clone().until(Instant::now() + WEATHER_TIME, FAILOVERS).await;
            self.ledger.close();
        };
        let watchers = [("service/judge/", true), ("{one}/", false), ("all/", false)];
        let watchers = watchers.map(|(prefix, resumes)| watches::take_breaks(&process, judge, prefix, resumes));
        tokio::join!(weather, keys::read_own_writes(judge), join_all(watchers));
        Some(())
    }

    async fn crowd(&mut self, count: u64) -> Option<()> {
        let line = Line::delayed(self.weather.world.between_ms(0, 20));
        let process = self.start("crowd", line, false).await?;
        let faults = [Fault::KillLeader, Fault::IsolateLeader, Fault::CutFromLeader, Fault::LostAnswers];
        locks::hold_many(&process, count, self.weather.cause(self.weather.world.pick(&faults))).await;
        Some(())
    }

    async fn detour(&mut self) -> Option<()> {
        let process = self.start("far", Line { is_encrypted: true, ..Line::delayed(ms(125)) }, false).await?;
        let story = async {
            self.weather.world.pause(4000, 6000).await;
            self.weather.cause(Fault::CutFromLeader).await;
            self.ledger.close();
        };
        tokio::join!(story, locks::keep_a_lock(&process));
        Some(())
    }

    async fn outage(&mut self, judge: &Process) -> Option<()> {
        let line = Line::delayed(self.weather.world.between_ms(20, 50));
        let (process, opening) = (self.start("far", line, false).await?, line.delay * 10);
        let story = async {
            sleep(opening).await;
            self.weather.cause(Fault::Outage).await;
            sleep(ms(3000)).await;
            self.ledger.close();
        };
        tokio::join!(story, keys::read_own_writes(judge), watches::keep_opening(&process, opening));
        Some(())
    }

    /// P73 (client tunnels): the return costs no request its answer. Then the door is not needed any more.
    async fn return_to_direct_ways(&mut self) -> Option<()> {
        let line = Line::delayed(self.weather.world.between_ms(5, 50));
        let process = self.start("hidden", line, true).await?;
        let Weather { world, network, .. } = &self.weather;
        let story = async {
            world.pause(2000, 4000).await;
            network.unhide_all();
            sleep(RETURN_MAX).await;
            network.set_down("door", true);
            sleep(ms(1000)).await;
            self.ledger.close();
        };
        tokio::join!(story, keys::need_each_answer(&process), locks::keep_a_lock(&process));
        Some(())
    }

    /// P106 (names): the first contact succeeds, or is refused at once. A silent node is then left as quickly as ever.
    async fn arrival(&mut self) -> Option<()> {
        let Weather { world, network, .. } = self.weather.clone();
        // The round trips of the first contact must fit into the timeout beside the look-up.
        let (delay_ms, look_up_ms) = world.pick(&[(0, 0), (0, 5000), (100, 5000), (300, 0), (300, 1000)]);
        let (silent_addresses, is_encrypted) = (world.below(3) as u16, world.below(3) > 0);
        let line = Line { look_up: ms(look_up_ms), silent_addresses, is_encrypted, ..Line::delayed(ms(delay_ms)) };
        let addresses = VIEWLEADERS.map(address);
        network.set_line("operator", line);
        world.note(format_args!("operator has {line:?}"));
        if let Err(error) = world.in_time("a status", TIMEOUT, ask_for_status(&network, "operator", &addresses)).await?
        {
            world.violated("first contact", format!("status: {error}"));
        }
        VIEWLEADERS.into_iter().for_each(|server| network.hide("stranger", server, true));
        let refused =
            world.in_time("a refused status", ms(100), ask_for_status(&network, "stranger", &addresses)).await?;
        assert!(refused.is_err());
        let process = self.start("new", line, false).await?;
        let story = async {
            sleep(line.look_up + ms(5000)).await;
            self.weather.cause(Fault::CutFromNode).await;
            self.ledger.close();
        };
        tokio::join!(story, keys::read_own_writes(&process), locks::keep_a_lock(&process));
        Some(())
    }

    async fn queue(&mut self, judge: &Process) -> Option<()> {
        let world = self.weather.world.fork();
        let (queue, is_encrypted) = (world.between_ms(600, 1400), world.below(2) == 0);
        let line = Line { bytes_per_second: Some(125_000), queue, is_encrypted, ..Line::delayed(ms(30)) };
        let process = self.start("home", line, false).await?;
        let story = async {
            connections::download(&process, judge, 1_800_000).await;
            self.ledger.close();
        };
        tokio::join!(story, locks::keep_a_lock(&process), keys::read_own_writes(&process));
        Some(())
    }

    async fn blackout(&mut self, judge: &Process) -> Option<()> {
        let line = Line { is_encrypted: true, ..Line::delayed(self.weather.world.between_ms(0, 5)) };
        let process = self.start("idle", line, false).await?;
        let Weather { world, network, .. } = &self.weather;
        let shut = |is_refused, is_shut: bool| {
            network.unhide_all();
            if is_shut {
                VIEWLEADERS.into_iter().chain(NODES).for_each(|server| network.hide("idle", server, is_refused));
                network.reset("idle");
            }
        };
        connections::sit_out(&process, judge, world.between_ms(500, 2500), |is_shut| shut(true, is_shut)).await;
        let (length, is_refused) = (world.between_ms(14_000, 18_000), world.below(3) > 0);
        connections::sit_out(&process, judge, length, |is_shut| shut(is_refused, is_shut)).await
    }

    async fn lines(&mut self, judge: &Process) -> Option<()> {
        let world = self.weather.world.fork();
        let delay = world.between_ms(5, world.pick(&[50, 350]));
        let line = Line { bytes_per_second: Some(world.pick(&[125_000, 250_000, 1_000_000])), ..Line::delayed(delay) };
        let process = self.start("distant", line, world.below(3) == 0).await?;
        large_values::transfer(&process, judge, line).await;
        Some(())
    }
}
