"""Follows docs/operate/traces.md, with a collector that is made from OpenTelemetry's own message definitions."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from reader import PATIENCE_S

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self):
        self.spans = []
        self.server = grpc.server(ThreadPoolExecutor(2))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self.server)
        self.server.add_insecure_port("localhost:4317")
        self.server.start()

    def Export(self, request, context):
        for sender in request.resource_spans:
            service = attributes(sender.resource)["service.name"]
            self.spans += [(service, span) for scope in sender.scope_spans for span in scope.spans]
        return trace_service_pb2.ExportTraceServiceResponse()

    def wait_for(self, service, name):
        deadline = time.monotonic() + PATIENCE_S
        while not (found := [span for sender, span in self.spans if (sender, span.name) == (service, name)]):
            assert time.monotonic() < deadline, f"no span {name} among {[span.name for _, span in self.spans]}"
            time.sleep(0.1)
        print(service, name, attributes(found[0]))
        return found[0]


def attributes(owner):
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in owner.attributes}


def traces(reader):
    reader.take("cargo install")  # run.py is given such a program
    reader.replacements = {"dhtctl playground": "dhtctl playground --data-dir cluster"}
    reader.type("export DHT_SLOW_REQUEST=1us OTEL_BSP_SCHEDULE_DELAY=200")
    start = reader.take("playground")[0]
    reader.type(start)
    reader.type("! grep -r --include '*.log' 'no traces are sent' cluster || false")
    # There is no collector yet.
    reader.type("dhtctl range_insert 100; sleep 1")
    collector = Collector()

    for header in f"00-{TRACE}-{PARENT}-00", "nonsense":
        reader.type(f"curl localhost:13800/kvs/keys/1 -H 'traceparent: {header}'")
    reader.read_on()
    put = collector.wait_for("storaged", reader.quote("PUT /kvs/keys/{*key}"))
    assert (put.trace_id.hex(), put.parent_span_id.hex()) == (TRACE, PARENT)
    assert attributes(put)["http.response.status_code"] == 201
    # A node reports at most one slow request per second.
    reader.type("sleep 1; dhtctl setr hello again")
    for name in attributes(collector.wait_for("storaged", reader.quote("slow write"))):
        reader.quote(name)
    for service, port, call in ("storaged", 38000, "Kv/Call"), ("viewleader", 39000, "Leaders/Status"):
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            channel.unary_unary(f"/ringleader.v1.{call}")(b"", metadata=[("traceparent", f"00-{TRACE}-{PARENT}-01")])
        assert collector.wait_for(service, f"ringleader.v1.{call}").trace_id.hex() == TRACE
    assert sum(not span.name.startswith("slow") for _, span in collector.spans) == 3, "a call without a trace has a span"
    assert "hello" not in str(collector.spans), "a span contains a key"

    # A server that is stopped sends what it has collected.
    reader.type(f"export OTEL_BSP_SCHEDULE_DELAY=3600000\n{start}")
    reader.type(f"curl -X DELETE localhost:13800/kvs/keys/hello -H 'traceparent: 00-{TRACE}-{PARENT}-01'")
    processes = json.loads(Path("cluster/cluster.json").read_text())["processes"]
    reader.type(f"kill {next(process['pid'] for process in processes if process['name'] == 's1')}")
    collector.wait_for("storaged", "DELETE /kvs/keys/{*key}")
    collector.server.stop(0)
