// Uses every public item of this release. Written by `record.py`: if it no longer compiles, mend the library.

const _: () = { async fn f<>(a0: types::Incarnation) { let _: types::Incarnation = types::Incarnation::after_stale_copy(a0); } };
const _: () = { async fn f<>(a0: types::Incarnation) { let _: u64 = types::Incarnation::stale_copies(a0); } };
const _: () = { fn f(it: &client::StatusDetails) { if let client::StatusDetails { dead_fronts: a, .. } = it { let _: &Vec<String> = a; } } };
const _: () = { async fn f<>(a0: &client::Client) { let _: &client::Leaders = client::Client::leaders(a0); } };
const _: () = { async fn f<>(a0: &client::Client) { let _: std::time::Duration = client::Client::timeout(a0); } };
const _: () = { async fn f<>(a0: &client::Leaders) { let _: std::collections::BTreeSet<u64> = client::Leaders::viewleader_processes(a0).await; } };
