//! The operator. She gives one command at a time, while the faults and the clients go on.

use super::faults::disturb;
use super::stage::{Credentials, Past, Stage, Tenant};
use crate::store::Disks;
use crate::world::Moment;
use etcd_front::{Contents, Credential, Recipient, Settings};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tls::Holder;
use tokio::time::{Instant, sleep};
use types::PartitionId;
use types::access::User;

const STOP_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Command {
    Renew,
    ReplaceCustomer,
    BackUp,
    Restore,
    RemoveAndRestore,
    Recover,
    ColdCopy,
    RotateToken,
}

#[derive(Clone)]
struct Backup {
    of: String,
    customer: u64,
    contents: Contents,
    settings: Settings,
}

pub(super) struct Operator<'a> {
    stage: &'a Stage,
    /// By the ID in the head.
    customers: RefCell<BTreeMap<u64, u64>>,
    backups: RefCell<Vec<Backup>>,
    cold_copy: RefCell<Option<Disks>>,
}

fn next_era(tenant: &Tenant) {
    tenant.era.update(|era| era + 1);
}

impl<'a> Operator<'a> {
    pub(super) fn new(stage: &'a Stage) -> Operator<'a> {
        Operator { stage, customers: RefCell::default(), backups: RefCell::default(), cold_copy: RefCell::default() }
    }

    pub(super) async fn set_up(&self) {
        self.rotate_token();
        for tenant in &self.stage.tenants {
            self.welcome(tenant).await;
        }
    }

    /// A run has only some kinds of commands. A rewind may bring back more than a front can hold.
    pub(super) async fn work(&self, length: Duration) {
        use Command::*;
        let (world, end) = (&self.stage.world, Instant::now() + length);
        let mut kinds = vec![Renew];
        kinds.extend([Recover, ColdCopy, RotateToken].into_iter().filter(|_| world.chance(400)));
        if self.stage.duties.memory_bytes.is_none() && world.chance(500) {
            kinds.extend([ReplaceCustomer, BackUp, BackUp, Restore, Restore, RemoveAndRestore]);
        }
        let pause_max = Duration::from_secs(world.between(8, 60));
        while Instant::now() + pause_max < end {
            world.wait_up_to(pause_max).await;
            let (Some(command), Some(tenant)) = (world.pick(&kinds), world.pick(&self.stage.tenants)) else { continue };
            world.trace(format_args!("operator: {command:?}, {}", tenant.name));
            self.carry_out(*command, tenant).await;
        }
    }

    async fn carry_out(&self, command: Command, tenant: &Tenant) {
        let namespaces = &self.stage.namespaces;
        match command {
            Command::Renew => self.renew_credentials(tenant).await,
            Command::BackUp => self.back_up(tenant),
            Command::RotateToken => self.rotate_token(),
            Command::Recover => self.lose_writes(tenant, None).await,
            Command::ColdCopy => match self.cold_copy.take() {
                Some(copy) => self.lose_writes(tenant, Some(copy)).await,
                None => {
                    self.stop_the_store().await;
                    self.cold_copy.replace(Some(self.stage.cluster.lock().disks.clone()));
                    self.stage.cluster.lock().restart_everything();
                }
            },
            Command::ReplaceCustomer | Command::Restore | Command::RemoveAndRestore => {
                next_era(tenant);
                if !matches!(command, Command::Restore) {
                    self.back_up(tenant);
                    let _may_fail = namespaces.remove(&tenant.name).await;
                }
                if !matches!(command, Command::ReplaceCustomer) {
                    self.restore(tenant).await;
                }
                next_era(tenant);
                if self.stage.valid_credentials(tenant).is_none() {
                    self.welcome(tenant).await;
                }
            }
        }
    }

    /// A namespace that she hasn't seen before belongs to `newcomer`.
    fn customer(&self, tenant: &Tenant, newcomer: u64) -> Option<u64> {
        let id = self.stage.head(&tenant.name)?["id"].as_u64()?;
        Some(*self.customers.borrow_mut().entry(id).or_insert(newcomer))
    }

    /// Creates the namespace unless it exists, and issues credentials.
    async fn welcome(&self, tenant: &Tenant) {
        let stage = self.stage;
        if stage.head(&tenant.name).is_none() {
            next_era(tenant);
            let _may_fail = stage.namespaces.create(&tenant.name, Settings::default()).await;
            next_era(tenant);
        }
        let Some(customer) = self.customer(tenant, stage.serial()) else { return };
        let (id, user) = (stage.serial().to_string(), "app".to_owned());
        let holder = Holder { user: user.clone(), namespace: tenant.name.to_string(), id: id.clone() };
        tenant.credentials.borrow_mut().push(Credentials { holder, customer });
        let _may_fail = stage.namespaces.admit(&tenant.name, &Credential { id, user, expires_s: u64::MAX }).await;
    }

    async fn renew_credentials(&self, tenant: &Tenant) {
        let old = self.stage.valid_credentials(tenant);
        self.welcome(tenant).await;
        if let Some(old) = old {
            let _may_fail = self.stage.namespaces.revoke(&tenant.name, &old.holder.id).await;
        }
    }

    /// For a while, a deposed viewleader may still answer with the old one.
    fn rotate_token(&self) {
        let Stage { world, cluster, tokens, .. } = self.stage;
        let token = client::Token::from_random(std::array::from_fn(|_| world.number() as u8));
        let permissions = "read".parse().expect("it is a permission");
        let cluster = &mut *cluster.lock();
        cluster.stale_users = Some(cluster.users().clone()).filter(|users| !users.is_open() && world.chance(300));
        cluster.set_users(vec![User { name: "ann".to_owned(), permissions, tokens: vec![token.hash()] }]);
        tokens.borrow_mut().push(token);
    }

    async fn stop_the_store(&self) {
        let length = Duration::from_secs(1) + self.stage.world.time_up_to(STOP_MAX);
        disturb(self.stage, length, |cluster| &mut cluster.outages).await;
    }

    /// `dhtctl recover`, or a cold copy that is put back. What she does next gets versions that fronts have seen before.
    async fn lose_writes(&self, tenant: &Tenant, copy: Option<Disks>) {
        let (stage, is_recovery) = (self.stage, copy.is_none());
        stage.tenants.iter().for_each(next_era);
        self.stop_the_store().await;
        stage.disturb_store(|cluster| match copy {
            Some(copy) => cluster.put_back(copy),
            None => cluster.lose_last_writes(),
        });
        stage.past.update(|past| Past { losses: past.losses + 1, lost_at: Some(Instant::now()), ..past });
        let partitions = Vec::from_iter((0..4).map(PartitionId));
        while is_recovery && stage.namespaces.skip_revisions(&partitions).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        stage.tenants.iter().for_each(next_era);
        if stage.world.chance(600) {
            self.rotate_token();
            self.renew_credentials(tenant).await;
        }
    }

    fn back_up(&self, tenant: &Tenant) {
        let found = self.customer(tenant, self.stage.serial()).zip(self.stage.contents(&tenant.name));
        let of = tenant.name.to_string();
        self.backups.borrow_mut().extend(found.map(|(customer, (contents, settings))| Backup {
            of,
            customer,
            contents,
            settings,
        }));
    }

    /// Any backup of this name, in place or anew.
    async fn restore(&self, tenant: &Tenant) {
        let (stage, name) = (self.stage, &tenant.name);
        let backup = stage.world.pick(self.backups.borrow().iter().filter(|it| it.of == name.to_string())).cloned();
        let Some(Backup { customer, contents, settings, .. }) = backup else { return };
        // One without credentials may be nobody's.
        if stage.head(name).is_some_and(|head| head["credentials"].is_null()) {
            return;
        }
        let (owner, is_allowed) = (self.customer(tenant, stage.serial()), stage.world.chance(150));
        if let Some(owner) = owner.filter(|_| is_allowed) {
            let mut gifts = stage.gifts.borrow_mut();
            let givers: Vec<u64> = gifts.iter().filter(|(_, to)| *to == customer).map(|(from, _)| *from).collect();
            gifts.extend(givers.into_iter().chain([customer]).map(|giver| (giver, owner)));
        }
        let recipient = if is_allowed { Recipient::AnyTenant } else { Recipient::Owner };
        let outcome = match owner {
            Some(_) => stage.namespaces.rewind(name, &contents, recipient).await,
            None => stage.namespaces.fill(name, contents, settings, recipient).await,
        };
        self.customer(tenant, customer);
        let is_refused = outcome.as_ref().is_err_and(|error| error.to_string().contains("another tenant"));
        let is_foreign = owner.is_some_and(|owner| owner != customer);
        match (is_foreign, is_allowed, outcome.is_ok()) {
            (false, ..) | (_, true, _) if is_refused => {
                stage.world.violate("P48: a tenant's own rewind needs no flag", name);
            }
            (true, false, true) => stage.world.violate("P48: a restore for another tenant is refused", name),
            (true, false, _) if is_refused => stage.world.count(Moment::ForeignRewindRefused),
            (true, true, true) => stage.world.count(Moment::ForeignRewindAllowed),
            (false, _, true) => stage.world.count(Moment::OwnRewind),
            _ => {}
        }
    }
}
