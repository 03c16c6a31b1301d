//! gRPC messages that would take too much memory.

use crate::support::cluster::TestCluster;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use types::NodeId;
use wire::v1;
use wire::v1::request::Operation;

/// Guards against a message of empty elements, which takes a hundred times its size once it is decoded.
#[tokio::test(flavor = "multi_thread")]
async fn long_lists_are_refused_before_decoding() {
    let cluster = TestCluster::start(1, 4).await;
    let mut asker = cluster.asker(1);
    asker.put("looks like a list", &"\x12\0".repeat(310_000)).await;
    let collect = |count| Operation::Collect(v1::Collect { keys: vec![Default::default(); count] });
    assert_eq!(asker.call(collect(310_000)).await.unwrap_err().code(), Code::OutOfRange);

    let mut count_answers = async |batches: Vec<Vec<v1::Request>>| {
        let batches = batches.into_iter().map(|requests| v1::RequestBatch { requests, ..Default::default() });
        let mut answers = asker.kv.stream(tokio_stream::iter(batches)).await.unwrap().into_inner();
        let mut count = 0;
        while let Ok(Some(batch)) = answers.message().await {
            count += batch.responses.len();
        }
        count
    };
    assert_eq!(count_answers(vec![vec![v1::Request::default(); 70_000]]).await, 0);
    let large = v1::Request { operation: Some(collect(150_000)), ..Default::default() };
    assert_eq!(count_answers(vec![vec![large]; 2]).await, 2, "the limit is for each message");
}

/// Guards against an anonymous client who fills the memory with long requests, which reflection repeats in its answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn public_services_take_only_short_messages() {
    let cluster = TestCluster::start(1, 4).await;
    let address = cluster.leaders.view().nodes[&NodeId(1)].address.clone();
    let channel = wire::connection::endpoint(&address).unwrap().connect_lazy();
    for (bytes, is_answered) in [(100, true), (5_000, false)] {
        let message_request = Some(MessageRequest::ListServices(String::new()));
        let requests = tokio_stream::iter([ServerReflectionRequest { host: "x".repeat(bytes), message_request }]);
        let answers = ServerReflectionClient::new(channel.clone()).server_reflection_info(requests).await.unwrap();
        assert_eq!(matches!(answers.into_inner().message().await, Ok(Some(_))), is_answered);
    }
    let health = HealthClient::new(channel).check(HealthCheckRequest { service: "x".repeat(5_000) }).await;
    assert_eq!(health.unwrap_err().code(), Code::OutOfRange);
}
