//! Calls to the JSON gateway of an etcd front, up to their effect. The first byte chooses the method.

#[path = "../../../../../crates/etcd-front/src/server/transport/json_requests.rs"]
mod json_requests;

use super::etcd_logs::sample;
use crate::Target;
use crate::api::*;
use crate::machine::{Audience, Draft, Replay, State, Step, Watchers, checks};
use crate::refusal::Refusal;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::sync::LazyLock;

pub(super) const TARGET: Target = Target { name: "etcd_json", seeds, check };

static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
    let schema = DescriptorPool::decode(DESCRIPTORS).expect("the build writes valid descriptors");
    schema.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
});

fn seeds() -> Vec<Vec<u8>> {
    let bodies = [
        (
            "Range",
            r#"{"key":"AA==","range_end":"AA==","limit":"9223372036854775807","revision":105,"sort_order":"DESCEND","sort_target":4}"#,
        ),
        ("Put", r#"{"key":"YQ==","lease":"2","prevKv":true,"ignore_value":true,"unknown":[{"a":null}]}"#),
        ("DeleteRange", r#"{"key":"YQ==","range_end":"eg==","prev_kv":true}"#),
        (
            "Txn",
            r#"{"compare":[{"key":"YQ==","target":"MOD","result":1,"mod_revision":"-1"}],"success":[{"request_put":{"key":"Yg==","value":"/+8="}},{"request_txn":{"failure":[{"request_range":{"key":"YQ=="}}]}}]}"#,
        ),
        ("Compact", r#"{"revision":"105","physical":true}"#),
        (
            "Watch",
            r#"{"create_request":{"key":"YQ==","start_revision":1.05e2,"watch_id":"9223372036854775807","filters":["NOPUT",1]}} {"progress_request":{}}{"cancel_request":{"watch_id":7}}"#,
        ),
        ("LeaseGrant", r#"{"TTL":"9000000000","ID":"-9223372036854775808"}"#),
        ("LeaseRevoke", r#"{"ID":2}"#),
        ("Authenticate", r#"{"name":"ann","password":"\ud83d\ude00"}"#),
    ];
    let seed = |(name, body): (&str, &str)| {
        let number = METHODS.iter().position(|method| method.name() == name).expect("it is a method");
        [&[number as u8], body.as_bytes()].concat()
    };
    bodies.map(seed).into()
}

fn check(input: &[u8]) {
    let Some((number, body)) = input.split_first() else { return };
    let method = &METHODS[usize::from(*number) % METHODS.len()];
    let Ok(messages) = json_requests::parse(method, body) else { return };
    let (mut draft, mut watchers, mut audience) = (sample(), Watchers::default(), Audience::default());
    audience.reach(draft.state.revision);
    for message in messages {
        let _refused = draft.run(|draft| carry_out(method.name(), message, draft, &mut watchers));
        watchers.begin_round(&mut audience, 1);
        while watchers.step(&draft.state, true) != Step::Idle {}
    }
    assert_eq!(Replay::new(State::default()).feed(&draft.log, 0), Ok(()), "other fronts refuse the change");
}

fn carry_out(method: &str, message: Bytes, draft: &mut Draft, watchers: &mut Watchers) -> Result<(), Refusal> {
    fn decode<M: Message + Default>(message: Bytes) -> Result<M, Refusal> {
        M::decode(message).map_err(Refusal::malformed)
    }
    match method {
        "Range" => decode(message).and_then(|it| checks::range(&it).and_then(|()| draft.range(&it))).map(drop),
        "Put" => decode(message).and_then(|it| checks::put(&it).and_then(|()| draft.put(&it))).map(drop),
        "DeleteRange" => decode(message).and_then(|it| checks::delete(&it).and_then(|()| draft.delete(&it))).map(drop),
        "Txn" => {
            let request = checks::encoded_transaction(&message).and_then(|()| decode(message))?;
            checks::transaction(&request).and_then(|()| draft.transact(&request)).map(drop)
        }
        "Compact" => draft.compact(decode::<CompactionRequest>(message)?.revision).map(drop),
        "Watch" => decode(message).map(|request| watchers.handle(request, &draft.state)),
        "LeaseGrant" => decode(message).and_then(|LeaseGrantRequest { id, ttl }| draft.grant(id, ttl)).map(drop),
        "LeaseRevoke" => draft.revoke(decode::<LeaseRevokeRequest>(message)?.id).map(drop),
        _ => Ok(()),
    }
}
