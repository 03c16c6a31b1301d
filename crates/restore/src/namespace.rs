//! Brings an etcd namespace back into a running cluster, in place or under another name. It shows what would change, and asks first.

use crate::changes::Changes;
use crate::claim::Claim;
use crate::error::Error;
use crate::operator::Plan;
use crate::source::Restore;
use daemon::{Exit, Failure};
use etcd_front::{Contents, Name, Namespaces, Recipient, Settings};
use futures::TryStreamExt;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct RestoredNamespace {
    pub changes: Changes,
    pub keys: usize,
    /// The revision at which the namespace continues.
    pub revision: i64,
}

impl Restore<'_> {
    /// Gives `target` the contents that `name` had. If both names are the same, the namespace is rewound in place.
    ///
    /// # Errors
    /// [`Error::Unfinished`] if the namespace may have been changed.
    pub async fn namespace(
        &self,
        name: &Name,
        target: &Name,
        recipient: Recipient,
    ) -> Result<RestoredNamespace, Error> {
        self.refuse_exposing_part(&name.prefix(), &target.prefix()).await?;
        self.note_other_cluster();
        let namespaces = Namespaces::new(self.store.clone());
        if target != name {
            namespaces.settings_if_empty(target).await?;
        }
        let (contents, settings) = self.old_contents(&namespaces, name).await?;
        namespaces.check_recipient(target, &contents, recipient).await?;
        let is_rewound = target == name && namespaces.exists(name).await?;
        let present = if is_rewound { namespaces.contents(name).await? } else { Some(Contents::default()) };
        // P93 (nothing opens by itself).
        if present.as_ref().is_some_and(Contents::demands_login) && !contents.demands_login() && !self.allows_anyone {
            let why = format!(
                "the namespace {name} demands a login now, but didn't then, so the rewind would open it to all its clients; choose a later --at, or add --allow-anyone"
            );
            return Err(Failure::new(Exit::Denied, why).into());
        }
        let changes = match &present {
            Some(present) => differences(present, &contents),
            None => differences(&Contents::default(), &contents),
        };
        let remark = match &present {
            None => Some("replace what it has now, which can't be read"),
            Some(present) if !present.has_accounts_of(&contents) => {
                Some("give it the users and roles that it had then")
            }
            Some(_) => None,
        };
        let verb = if is_rewound { "rewind" } else { "create" };
        let heading = format!("this would {verb} the namespace {target}, and");
        self.operator.confirm(&Plan { heading, changes: &changes, remark })?;

        let keys = contents.keys().count();
        // A namespace changes in one step. So no mix can arise, even if the claim is lost.
        let write = async |_: &Claim| {
            Ok(if is_rewound {
                namespaces.rewind(name, &contents, recipient).await
            } else {
                namespaces.fill(target, contents, settings, recipient).await
            })
        };
        let outcome = self.with_claim(&target.prefix(), write).await?.map_err(Error::from);
        self.audit(&format!("namespace {name} as {target}"), outcome.as_ref().err()).await;
        let summary = outcome.map_err(|cause| match cause {
            Error::Namespace(etcd_front::Error::Store(_)) => self.unfinished(cause, format!("the namespace {target}")),
            refusal => refusal,
        })?;
        if !is_rewound {
            let advice = format!("dhtctl namespace credentials {target} DIRECTORY");
            self.operator.note(&format!("a tenant needs new credentials for it: {advice}"));
        }
        Ok(RestoredNamespace { changes, keys, revision: summary.revision })
    }

    async fn old_contents(&self, namespaces: &Namespaces, name: &Name) -> Result<(Contents, Settings), Error> {
        let keys = self.source.fetch(name.prefix().into(), self.operator).await?;
        let pairs = keys.all_lines().map_ok(|line| (line.key, line.value.unwrap_or_default()));
        let stored = pairs.try_collect().await?;
        namespaces.decode(name, stored)?.ok_or_else(|| {
            let why = format!("the backup has no namespace {name} at that time; check the name and --at");
            Failure::new(Exit::NotFound, why).into()
        })
    }
}

fn differences(now: &Contents, then: &Contents) -> Changes {
    // The loop takes out each key that existed then. The keys that remain were created later.
    let mut remaining: BTreeMap<_, _> = now.keys().collect();
    let mut changes = Changes::default();
    for (key, value) in then.keys() {
        match remaining.remove(key) {
            Some(present) if present == value => changes.unchanged += 1,
            Some(_) => changes.replaced.add(key),
            None => changes.created.add(key),
        }
    }
    for key in remaining.into_keys() {
        changes.deleted.add(key);
    }
    changes
}
