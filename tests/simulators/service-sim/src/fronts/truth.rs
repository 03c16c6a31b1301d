//! Looks into the store behind the back of all fronts and faults. It takes no time.

use super::stage::{Credentials, Stage, Tenant};
use etcd_front::{Contents, Name, Settings};
use serde_json::Value;

impl Stage {
    /// `None` if the namespace doesn't exist.
    pub(super) fn head(&self, name: &Name) -> Option<Value> {
        let stored = self.cluster.lock().get((name.prefix() + "head").as_bytes())?.value.clone();
        serde_json::from_slice::<Value>(&stored).ok().filter(|head| head["is_removed"] == false)
    }

    /// What a backup would have of it.
    pub(super) fn contents(&self, name: &Name) -> Option<(Contents, Settings)> {
        let keys = self.cluster.lock().values_with(&name.prefix());
        self.namespaces.decode(name, keys).unwrap_or_else(|error| {
            self.world.violate("P36: a namespace can be read", error);
            None
        })
    }

    pub(super) fn has_key(&self, name: &Name, key: &str) -> bool {
        self.contents(name).is_some_and(|(contents, _)| contents.keys().any(|(other, _)| other == key))
    }

    pub(super) fn is_valid(&self, name: &Name, id: &str) -> bool {
        self.head(name)
            .is_some_and(|head| head["credentials"].as_array().into_iter().flatten().any(|it| it["id"] == id))
    }

    /// Any of them.
    pub(super) fn valid_credentials(&self, tenant: &Tenant) -> Option<Credentials> {
        let head = self.head(&tenant.name)?;
        let chosen = self.world.pick(head["credentials"].as_array()?)?;
        tenant.credentials.borrow().iter().find(|it| chosen["id"] == it.holder.id).cloned()
    }
}
