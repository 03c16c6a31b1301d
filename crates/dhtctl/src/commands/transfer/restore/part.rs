//! Brings a prefix or a namespace back into a running cluster. It shows what would change, and asks first.

use super::source::Source;
use crate::commands::transfer::key_lines::KeyLine;
use crate::commands::transfer::key_writer::{Existing, KeyWriter};
use crate::commands::transfer::moments;
use crate::connection::client_errors::{namespace_failure, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::{question, waiting};
use bytes::Bytes;
use client::{Client, ScanOptions};
use daemon::{Exit, Failure};
use etcd_front::{Contents, Name, Namespaces};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use types::{Condition, namespaces};

const EXAMPLES_MAX: usize = 5;
const DELETES_AT_ONCE: usize = 64;

/// The keys to which the same would happen.
#[derive(Default)]
struct Group {
    count: usize,
    /// The first ones.
    examples: BTreeSet<Bytes>,
}

impl Group {
    fn add(&mut self, key: &Bytes) {
        self.count += 1;
        self.examples.insert(key.clone());
        if self.examples.len() > EXAMPLES_MAX {
            self.examples.pop_last();
        }
    }
}

#[derive(Default)]
struct Changes {
    created: Group,
    replaced: Group,
    deleted: Group,
    /// They were created later.
    kept: Group,
    of_leases: Group,
    unchanged: usize,
}

impl Changes {
    fn count(&self) -> usize {
        self.created.count + self.replaced.count + self.deleted.count
    }

    fn text(&self) -> String {
        let groups = [
            ("bring back", &self.created, ""),
            ("change", &self.replaced, ""),
            ("delete", &self.deleted, ""),
            ("keep", &self.kept, " from later, unless you add --delete"),
            ("leave out", &self.of_leases, " that depended on leases"),
        ];
        let line = |(verb, Group { count, examples }, remark): (&str, &Group, &str)| {
            let shown: Vec<String> = examples.iter().map(|key| format!("{:.80}", output::text_bytes(key))).collect();
            let more = if *count > shown.len() { ", …" } else { "" };
            format!("  {verb} {}{remark}: {}{more}\n", counted(*count, "key"), shown.join(", "))
        };
        let lines: String = groups.into_iter().filter(|(_, group, _)| group.count > 0).map(line).collect();
        format!("{lines}  leave {} unchanged", counted(self.unchanged, "key"))
    }

    fn json(&self, source: &Source) -> Value {
        json!({
            "point": source.time_ms.map(moments::text), "restored": self.created.count + self.replaced.count,
            "deleted": self.deleted.count, "kept": self.kept.count, "left_out": self.of_leases.count, "unchanged": self.unchanged,
        })
    }
}

pub(super) struct Part<'a> {
    pub(super) globals: &'a GlobalFlags,
    pub(super) cluster: &'a ClusterFlags,
    pub(super) source: &'a Source,
    pub(super) is_confirmed: bool,
}

impl Part<'_> {
    async fn connect(&self) -> Result<Client, Failure> {
        let client = self.globals.connect(self.cluster).await?;
        if client.view().cluster.to_string() != self.source.cluster {
            output::note(&format!("this is the backup of another cluster, {}", self.source.cluster));
        }
        Ok(client)
    }

    fn confirm(&self, plan: &str) -> Result<(), Failure> {
        waiting::end();
        output::note(plan);
        if self.is_confirmed { Ok(()) } else { question::confirm("", "restore", "restored") }
    }

    async fn audit<T>(&self, what: &str, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let command = format!("restore {what} to {}", self.source.time_ms.map_or("a backup".to_owned(), moments::text));
        let failure = outcome.as_ref().err().map(|failure| &failure.message[..]);
        if let Err(error) = self.globals.leaders(self.cluster)?.audit_command(&command, failure).await {
            output::note(&format!("warning: this is missing in the audit log: {error}"));
        }
        outcome
    }

    pub(super) async fn prefix(&self, prefix: &str, deletes: bool) -> Result<Exit, Failure> {
        if namespaces::are_named_by(prefix.as_bytes()) {
            return Err(Failure::usage("these keys belong to etcd namespaces; restore one of those with --namespace"));
        }
        let client = self.connect().await?.hiding_namespaces();
        self.source.check().await?;
        let mut changes = self.compare(&client, prefix, deletes, None).await?;
        let what = format!("the prefix {prefix:?}");
        if changes.count() == 0 {
            output::note(&format!("nothing would change in {what}:\n{}", changes.text()));
        } else {
            self.confirm(&format!("in {what}, this would:\n{}", changes.text()))?;
            let written =
                self.compare(&client, prefix, deletes, Some(KeyWriter::new(client.clone(), Existing::Overwrite))).await;
            changes = self.audit(&what, written).await.map_err(|Failure { exit, message }| {
                Failure::new(exit, format!("{message}; the prefix may be partly restored: run this command again"))
            })?;
        }
        let restored = changes.created.count + changes.replaced.count;
        let text = format!("restored {}, and deleted {}", counted(restored, "key"), changes.deleted.count);
        output::print(self.globals.output, || text, || changes.json(self.source), || vec![restored.to_string()])
    }

    /// With a `writer`, it also makes the changes. A key that has its old value is not written, so it keeps its version.
    async fn compare(
        &self,
        client: &Client,
        prefix: &str,
        deletes: bool,
        mut writer: Option<KeyWriter>,
    ) -> Result<Changes, Failure> {
        let options = ScanOptions { prefix: prefix.to_owned().into(), with_lifetimes: true, ..ScanOptions::default() };
        let (mut scan, mut present, mut changes) = (client.scan(options), HashMap::new(), Changes::default());
        while let Some(item) = scan.next().await.map_err(to_failure)? {
            present.insert(Bytes::copy_from_slice(&item.key), (tls::fingerprint(&item.value), item.lifetime.is_some()));
        }
        let mut lines = self.source.lines_with(prefix.as_bytes());
        while let Some(line) = lines.try_next().await? {
            let KeyLine { key, value, lifetime, .. } = &line;
            match present.remove(key) {
                _ if namespaces::contains(key) => continue,
                _ if line.lease().is_some() => changes.of_leases.add(key),
                Some(now) if now == (tls::fingerprint(value.as_deref().unwrap_or_default()), lifetime.is_some()) => {
                    changes.unchanged += 1;
                }
                now => {
                    if now.is_some() { &mut changes.replaced } else { &mut changes.created }.add(key);
                    if let Some(writer) = &mut writer {
                        writer.write(0, line).await?;
                    }
                }
            }
        }
        present.keys().for_each(|key| if deletes { &mut changes.deleted } else { &mut changes.kept }.add(key));
        if let Some(mut writer) = writer {
            writer.finish().await?;
            let later =
                stream::iter(present.into_keys().filter(|_| deletes)).map(|key| client.delete(key, Condition::None));
            later.buffer_unordered(DELETES_AT_ONCE).map_ok(drop).try_collect::<()>().await.map_err(to_failure)?;
        }
        Ok(changes)
    }

    /// Without another name, it is rewound in place.
    pub(super) async fn namespace(&self, name: &Name, other: Option<&Name>) -> Result<Exit, Failure> {
        let (namespaces, target) = (Namespaces::new(self.connect().await?), other.unwrap_or(name));
        if target != name {
            namespaces.settings_if_empty(target).await.map_err(namespace_failure)?;
        }
        let lines = self.source.lines_of_tag(name.prefix().as_bytes()).await?;
        let stored = lines.into_iter().filter_map(|line| Some((line.key, line.value?))).collect();
        let missing = || {
            Failure::new(
                Exit::NotFound,
                format!("the backup has no namespace {name} at that time; check the name and --at"),
            )
        };
        let (contents, settings) = namespaces.decode(name, stored).map_err(namespace_failure)?.ok_or_else(missing)?;
        let is_rewound = target == name && namespaces.exists(name).await.map_err(namespace_failure)?;
        let now = if is_rewound {
            namespaces.contents(name).await.map_err(namespace_failure)?
        } else {
            Some(Contents::default())
        };
        let changes = differences(now.as_ref().unwrap_or(&Contents::default()), &contents);
        let remark = match &now {
            None => "\n  replace what it has now, which can't be read",
            Some(now) if !now.has_accounts_of(&contents) => "\n  give it the users and roles that it had then",
            Some(_) => "",
        };
        let plan =
            if is_rewound { format!("rewind the namespace {name}") } else { format!("create the namespace {target}") };
        self.confirm(&format!("this would {plan}, and:\n{}{remark}", changes.text()))?;
        let keys = contents.keys().count();
        let summary = if is_rewound {
            namespaces.rewind(name, &contents).await
        } else {
            namespaces.fill(target, contents, settings).await
        };
        let summary = self.audit(&format!("namespace {name} as {target}"), summary.map_err(namespace_failure)).await?;
        if !is_rewound {
            output::note(&format!(
                "a tenant needs new credentials for it: dhtctl namespace credentials {target} DIRECTORY"
            ));
        }
        let mut fields = changes.json(self.source);
        (fields["namespace"], fields["revision"]) = (target.to_string().into(), summary.revision.into());
        let text = format!("{target} has {} now, and continues at revision {}", counted(keys, "key"), summary.revision);
        output::print(self.globals.output, || text, || fields, || vec![keys.to_string()])
    }
}

fn differences(now: &Contents, then: &Contents) -> Changes {
    let (mut present, mut changes) = (now.keys().collect::<BTreeMap<_, _>>(), Changes::default());
    for (key, value) in then.keys() {
        match present.remove(key) {
            Some(now) if now == value => changes.unchanged += 1,
            Some(_) => changes.replaced.add(key),
            None => changes.created.add(key),
        }
    }
    present.into_keys().for_each(|key| changes.deleted.add(key));
    changes
}
