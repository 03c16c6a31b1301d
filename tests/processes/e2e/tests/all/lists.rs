//! Lists of one instant, and other reads of prefixes, through the library, `dhtctl`, HTTP and Redis.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{Client, Error, ListOptions, Options, PutOutcome, ScanItem};
use e2e::dhtctl_commands::exit_code::{UNAVAILABLE, USAGE};
use e2e::dhtctl_commands::{run, run_refused};
use e2e::http_client::{ask, open};
use e2e::{FEW_PARTITIONS, Playground, Process, Role};
use http_body_util::BodyExt;
use redis::Commands;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{Condition, Transaction, TransactionOperation};

type Model = BTreeMap<String, Bytes>;

struct Cluster {
    playground: Playground,
    leaders: Vec<String>,
    nodes: Vec<Process>,
    client: Client,
}

impl Cluster {
    async fn start() -> Result<Cluster> {
        let playground = Playground::start(&["--leaders", "1"], FEW_PARTITIONS)?;
        let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
        let client = Client::connect(&leaders, Options { timeout: Duration::from_secs(30) }).await?;
        Ok(Cluster { playground, leaders, nodes, client })
    }

    async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<u64> {
        let outcome = self.client.put(key.to_owned(), value, Condition::None).await?;
        let PutOutcome::Done(written) = outcome else { bail!("{key}: {outcome:?}") };
        Ok(written.version.0)
    }

    async fn store(&self, model: &Model) -> Result<()> {
        let put = |(key, value): (&String, &Bytes)| TransactionOperation::Put {
            key: key.clone().into(),
            value: value.clone(),
        };
        for then in model.iter().map(put).collect::<Vec<_>>().chunks(2_000) {
            self.client.transact(Transaction { then: then.to_vec(), ..Transaction::default() }).await?;
        }
        Ok(())
    }

    fn printed(&self, line: &str) -> Result<String> {
        Ok(String::from_utf8(run(&self.leaders, line, 0)?.stdout)?)
    }

    async fn get(&self, path: &str, status: u16) -> Result<Value> {
        let answer = ask(&self.nodes[0].http, "GET", &encoded(path), &[], "").await?;
        ensure!(answer.status == status, "{path}: {answer:?}");
        answer.json()
    }

    /// The `key` of each item of `/kvs/list`.
    async fn listed(&self, query: &str) -> Result<Value> {
        let answer = self.get(&format!("/kvs/list?{query}"), 200).await?;
        Ok(answer["items"].as_array().context("items")?.iter().map(|item| item["key"].clone()).collect())
    }

    /// All pages of `/kvs/keys`.
    async fn paged(&self, prefix: &str, limit: usize) -> Result<Vec<String>> {
        let (mut keys, mut cursor) = (Vec::new(), String::new());
        loop {
            let answer = self.get(&format!("/kvs/keys?prefix={prefix}&limit={limit}&cursor={cursor}"), 200).await?;
            let page: Vec<String> = serde_json::from_value(answer["keys"].clone())?;
            ensure!(page.len() == limit || answer["more"] == false, "a page has only {} keys", page.len());
            keys.extend(page);
            let Some(next) = answer["cursor"].as_str() else { return Ok(keys) };
            next.clone_into(&mut cursor);
        }
    }

    /// How many requests have reached the partitions of all nodes.
    async fn requests(&self) -> Result<u64> {
        let mut sum = 0;
        for node in &self.nodes {
            let page = ask(&node.http, "GET", "/metrics", &[], "").await?;
            let mut lines = str::from_utf8(&page.body)?.lines();
            sum += lines
                .find_map(|line| line.strip_prefix("storaged_requests_total "))
                .context("no metric")?
                .parse::<u64>()?;
        }
        Ok(sum)
    }

    fn redis(&self) -> Result<redis::Connection> {
        let address = self.nodes[0].redis.as_ref().context("a Redis port")?;
        Ok(redis::Client::open(format!("redis://{address}"))?.get_connection()?)
    }
}

fn encoded(path: &str) -> String {
    path.replace('{', "%7B").replace('}', "%7D")
}

/// The parts share a cluster, and each has prefixes of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_lists_are_right_in_every_interface() -> Result<()> {
    let cluster = Cluster::start().await?;
    let parts = async {
        namespaces_are_hidden(&cluster).await.context("namespaces")?;
        a_search_asks_each_node_once_in_each_round(&cluster).await.context("requests")?;
        for prefix in ["a/", "{a}/"] {
            the_command_lists_and_a_watch_continues(&cluster, prefix).await.context(prefix)?;
        }
        for prefix in ["b/", "{b}/"] {
            the_route_lists_and_a_watch_continues(&cluster, prefix).await.context(prefix)?;
        }
        for prefix in ["c/", "{c}/"] {
            random_ranges_agree_with_a_model(&cluster, prefix).await.context(prefix)?;
        }
        a_cursor_of_0_6_resumes_a_hash_tag(&cluster).await.context("an old cursor")?;
        a_transaction_lists_its_own_writes(&cluster).await.context("a transaction")
    };
    parts.await.with_context(|| cluster.playground.log_tails())
}

/// Guards against a namespace that shows, and against hidden keys that use up a limit or end a list.
async fn namespaces_are_hidden(cluster: &Cluster) -> Result<()> {
    let hidden = (0..100).map(|number| format!("_etcd/{{n{}}}/{number}", number % 5));
    let keys = ["_a", "_z"].map(str::to_owned).into_iter().chain(hidden);
    cluster.store(&keys.map(|key| (key, "v".into())).collect()).await?;
    ensure!(cluster.printed("list _ --keys-only")? == "_a\n_z\n");
    ensure!(cluster.printed("list _ --keys-only --descending --limit 2")? == "_z\n_a\n");
    ensure!(cluster.printed("list _etcd/")?.lines().count() == 100);
    ensure!(cluster.listed("limit=2").await? == json!(["_a", "_z"]));
    ensure!(cluster.listed("after=_a&limit=1").await? == json!(["_z"]));
    ensure!(cluster.paged("", 1).await? == ["_a", "_z"] && cluster.paged("_etcd/", 30).await?.len() == 100);
    ensure!(cluster.redis()?.keys::<_, BTreeSet<String>>("*")?.iter().eq(["_a", "_z"]));
    ensure!(cluster.client.list("_").await?.items.len() == 102, "the library hides them only on request");
    Ok(())
}

/// Guards against a request for each partition. A request may be repeated on a busy machine, so the best of three counts.
async fn a_search_asks_each_node_once_in_each_round(cluster: &Cluster) -> Result<()> {
    let mut redis = cluster.redis()?;
    for (way, prefix, expected) in
        [("HTTP", "s/", 6), ("KEYS", "s/", 6), ("HTTP", "{s}/", 1), ("KEYS", "{s}/", 1), ("SCAN", "{s}/", 1)]
    {
        let mut counts = Vec::new();
        cluster.put(&format!("{prefix}1"), "v").await?;
        while counts.len() < 3 && !counts.contains(&expected) {
            let before = cluster.requests().await?;
            let keys = match way {
                "HTTP" => cluster.paged(prefix, 10).await?,
                "KEYS" => redis.keys(format!("{prefix}*"))?,
                _ => scanned(&mut redis, &format!("{prefix}*"))?,
            };
            ensure!(keys == [format!("{prefix}1")], "{way}: {keys:?}");
            counts.push(cluster.requests().await? - before);
        }
        ensure!(counts.contains(&expected), "{way} of {prefix} takes {counts:?} requests");
    }
    Ok(())
}

/// Guards against output that differs from that of `scan`, and against a watch that repeats or misses a change after a list.
async fn the_command_lists_and_a_watch_continues(cluster: &Cluster, prefix: &str) -> Result<()> {
    for (name, value) in [("1", "one"), ("2", "two\nlines"), ("3", "three"), ("4", "")] {
        cluster.put(&format!("{prefix}{name}"), value).await?;
    }
    for flags in ["", "--keys-only", "--output raw", "--output json", "--output json --keys-only --limit 3"] {
        let listed = cluster.printed(&format!("list {prefix} {flags}"))?;
        ensure!(listed == cluster.printed(&format!("scan --prefix {prefix} {flags}"))?, "{flags}: {listed}");
    }
    let between = format!("list {prefix} --after {prefix}1 --before {prefix}4 --descending --keys-only");
    ensure!(cluster.printed(&between)? == format!("{prefix}3\n{prefix}2\n"));

    let file = cluster.playground.directory().join("cursor");
    let cursor = format!("--cursor {}", file.display());
    ensure!(cluster.printed(&format!("list {prefix} --limit 1 {cursor}"))? == format!("{prefix}1\tone\n"));
    for name in ["5", "0"] {
        cluster.put(&format!("{prefix}{name}"), "new").await?;
        let change = cluster.printed(&format!("watch --prefix {prefix} --limit 1 {cursor}"))?;
        ensure!(change == format!("set\t{prefix}{name}\tnew\n"), "{change}");
    }
    let nowhere = format!("list {prefix} --limit 0 --cursor {}/below", file.display());
    run_refused(&cluster.leaders, &nowhere, UNAVAILABLE, &["--cursor"])
}

/// Guards against a cursor that the watch route of another node refuses, or that repeats or misses a change.
async fn the_route_lists_and_a_watch_continues(cluster: &Cluster, prefix: &str) -> Result<()> {
    let [one, two, three] = [1, 2, 3].map(|number| format!("{prefix}{number}"));
    let versions = [cluster.put(&one, "\"text\"").await?, cluster.put(&two, vec![0xff]).await?];
    let list = cluster.get(&format!("/kvs/list?prefix={prefix}"), 200).await?;
    let items = json!([
        { "key": one, "value": "\"text\"", "version": versions[0] },
        { "key": two, "value": { "base64": "/w==" }, "version": versions[1] },
    ]);
    ensure!(list["items"] == items, "{list}");
    let version = cluster.put(&three, "new").await?;
    let last =
        cluster.get(&format!("/kvs/list?prefix={prefix}&descending=true&limit=1&keys_only=true&before="), 200).await?;
    ensure!(last["items"] == json!([{ "key": three, "version": version }]), "{last}");
    ensure!(cluster.listed(&format!("prefix={prefix}&after={one}&before={three}")).await? == json!([two]));

    let headers = [("last-event-id", list["cursor"].as_str().context("a cursor")?)];
    let path = encoded(&format!("/kvs/watch?prefix={prefix}"));
    let mut body = open(&cluster.nodes[1].http, "GET", &path, &headers, "").await?.into_body();
    let mut heard = String::new();
    while !heard.contains(&three) {
        let frame =
            tokio::time::timeout(Duration::from_secs(30), body.frame()).await?.with_context(|| heard.clone())??;
        heard += str::from_utf8(frame.data_ref().context("data")?)?;
    }
    ensure!(!heard.contains(&one) && !heard.contains(&two), "{heard}");
    Ok(())
}

/// Guards against gaps and wrong order where pages end, and against values that are too long for their page.
async fn random_ranges_agree_with_a_model(cluster: &Cluster, prefix: &str) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(7);
    let key = |number: usize| format!("{prefix}{number}");
    let value = |number: usize| format!("{number:7}").repeat(if number % 100 == 1 { 60_000 } else { number % 3 });
    let model: Model = (0..300).map(|number| (key(number), value(number).into())).collect();
    cluster.store(&model).await?;
    for _ in 0..40 {
        let [after, before] = [(); 2].map(|()| random.bool().then(|| key(random.usize(..400))));
        let limit = [0, 1, 2, 10, 120, 300, usize::MAX][random.usize(..7)];
        let (descending, keys_only) = (random.bool(), random.bool());
        let mut options = ListOptions::prefix(prefix.to_owned()).limit(limit).after(after.clone().unwrap_or_default());
        options = before.iter().fold(options, |options, key| options.before(key.clone()));
        options = if descending { options.descending() } else { options };
        options = if keys_only { options.keys_only() } else { options };
        let is_within = |key: &String| Some(key) > after.as_ref() && before.as_ref().is_none_or(|before| key < before);
        let mut expected: Vec<_> = model.iter().filter(|(key, _)| is_within(key)).collect();
        if descending {
            expected.reverse();
        }
        let expected = expected.into_iter().take(limit);
        let expected = expected.map(|(key, value)| (key.as_bytes(), if keys_only { &[][..] } else { &value[..] }));
        let items = cluster.client.list(options.clone()).await?.items;
        ensure!(items.iter().map(|item| (&item.key[..], &item.value[..])).eq(expected), "{options:?}");
    }
    ensure!(cluster.paged(prefix, 70).await?.iter().eq(model.keys()));
    let mut redis = cluster.redis()?;
    let fitting = || model.keys().filter(|key| key.ends_with('7'));
    ensure!(redis.keys::<_, BTreeSet<String>>(format!("{prefix}*7"))?.iter().eq(fitting()));
    ensure!(scanned(&mut redis, &format!("{prefix}*7"))?.iter().eq(fitting()));
    Ok(())
}

/// All pages of Redis's `SCAN`, sorted.
fn scanned(redis: &mut redis::Connection, pattern: &str) -> Result<Vec<String>> {
    let (mut keys, mut cursor) = (Vec::new(), 0);
    loop {
        let (next, page): (u64, Vec<String>) =
            redis::cmd("SCAN").arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(3_000).query(redis)?;
        keys.extend(page);
        if next == 0 {
            keys.sort_unstable();
            return Ok(keys);
        }
        cursor = next;
    }
}

/// In 0.6, the cursor of a hash tag had all partitions.
async fn a_cursor_of_0_6_resumes_a_hash_tag(cluster: &Cluster) -> Result<()> {
    let file = cluster.playground.directory().join("old-cursor");
    cluster.put("{d}/before", "v").await?;
    let positions = cluster.client.list("none").await?.cursor.positions;
    std::fs::write(&file, json!(BTreeMap::from_iter(positions.iter().map(|(id, at)| (id.0, at.0)))).to_string())?;
    for key in ["{d}/1", "{d}/2"] {
        cluster.put(key, "v").await?;
        let change = cluster.printed(&format!("watch --prefix {{d}}/ --limit 1 --cursor {}", file.display()))?;
        ensure!(change == format!("set\t{key}\tv\n"), "{change}");
    }
    Ok(())
}

/// Guards against a limit that is applied before the transaction's writes, and against a range that no home could check.
async fn a_transaction_lists_its_own_writes(cluster: &Cluster) -> Result<()> {
    let client = &cluster.client;
    cluster.store(&(1..=6).map(|number| (format!("{{e}}/{number}"), "7".into())).collect()).await?;
    let shown = |items: Vec<ScanItem>| {
        let pairs = items.iter().map(|item| format!("{}={}", item.key[4..].escape_ascii(), item.value.escape_ascii()));
        pairs.collect::<Vec<_>>().join(" ")
    };
    let seen = client.run_transaction(|tx| async move {
        ["{e}/1", "{e}/2", "{e}/6"].into_iter().try_for_each(|key| tx.delete(key))?;
        tx.put("{e}/0", "new")?;
        tx.put("{e}/5", "changed")?;
        tx.increment("{e}/3", 1)?;
        let first = tx.list(ListOptions::prefix("{e}/").limit(3)).await?;
        Ok::<_, Error>([first, tx.list(ListOptions::prefix("{e}/").descending().limit(2)).await?].map(shown))
    });
    let seen = seen.await?;
    ensure!(seen == ["0=new 3=8 4=7", "5=changed 4=7"], "{seen:?}");
    ensure!(shown(client.list("{e}/").await?.items) == "0=new 3=8 4=7 5=changed");

    for (second, advice) in
        [("e/", "give them one hash tag"), ("{e", "give them one hash tag"), ("{f}/", "only one hash tag")]
    {
        let refused = client.run_transaction(|tx| async move {
            tx.put("{e}/refused", "")?;
            tx.list("{e}/").await?;
            tx.list(second).await
        });
        let refused = refused.await;
        ensure!(matches!(&refused, Err(Error::Invalid(why)) if why.contains(advice)), "{second}: {refused:?}");
    }
    ensure!(client.get("{e}/refused").await?.is_none());
    Ok(())
}

/// Guards against a list that is cut silently, against limits that are off by one, and against searches that stop after a page.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 20,000 keys and 9 MiB"]
async fn long_lists_are_whole_or_refused() -> Result<()> {
    let cluster = Cluster::start().await?;
    let parts = async {
        for prefix in ["many/", "{many}/"] {
            list_many_keys(&cluster, prefix).await.context(prefix)?;
        }
        list_many_bytes(&cluster).await
    };
    parts.await.with_context(|| cluster.playground.log_tails())
}

async fn list_many_keys(cluster: &Cluster, prefix: &'static str) -> Result<()> {
    let model: Model = (0..=10_000).map(|number| (format!("{prefix}{number:05}"), "v".into())).collect();
    cluster.store(&model).await?;
    let (all, keys) = (ListOptions::prefix(prefix), || model.keys().map(String::as_bytes));
    let listed = async |options| anyhow::Ok(cluster.client.list(options).await?.items.into_iter().map(|item| item.key));
    ensure!(listed(all.clone().after(format!("{prefix}00000"))).await?.eq(keys().skip(1)));
    ensure!(listed(all.clone().descending().limit(10_000)).await?.eq(keys().skip(1).rev()));
    let refused = cluster.client.list(all.limit(10_001)).await.map(|listing| listing.items.len());
    ensure!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    run_refused(&cluster.leaders, &format!("list {prefix}"), USAGE, &["at most 10000 keys", "limit", "scan"])?;
    let refused = cluster.get(&format!("/kvs/list?prefix={prefix}"), 400).await?;
    ensure!(refused["error"].as_str().is_some_and(|error| error.contains("add page=first")), "{refused}");
    let first = cluster.get(&format!("/kvs/list?prefix={prefix}&page=first"), 200).await?;
    ensure!(first["items"][0]["key"] == format!("{prefix}00000") && first["next"].is_string(), "the advice fails");

    ensure!(cluster.paged(prefix, 4_096).await?.iter().eq(model.keys()));
    let mut redis = cluster.redis()?;
    ensure!(redis.keys::<_, BTreeSet<String>>(format!("{prefix}*"))?.iter().eq(model.keys()));
    ensure!(scanned(&mut redis, &format!("{prefix}*"))?.iter().eq(model.keys()));
    Ok(())
}

async fn list_many_bytes(cluster: &Cluster) -> Result<()> {
    let value = |number: u8| vec![b'a' + number; types::limits::VALUE_BYTES_MAX];
    for number in 0..9 {
        cluster.put(&format!("large/{number}"), value(number)).await?;
    }
    let items = cluster.client.list(ListOptions::prefix("large/").descending().limit(7)).await?.items;
    ensure!(items.into_iter().map(|item| item.value).eq((2..9).rev().map(value)));
    run_refused(&cluster.leaders, "list large/", USAGE, &["8 MiB"])?;
    ensure!(cluster.printed("list large/ --keys-only")?.lines().count() == 9);
    let list = cluster.get("/kvs/list?prefix=large/&limit=2", 200).await?;
    ensure!(list["items"][1]["value"].as_str().map(str::as_bytes) == Some(&value(1)[..]));
    Ok(())
}
