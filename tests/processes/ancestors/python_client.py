#!/usr/bin/env python3
"""What clients of the sharded HTTP store do, with Python's requests, and what they can do since.

    tests/processes/ancestors/python_client.py 127.0.0.1:13800 127.0.0.1:13801 127.0.0.1:13802
"""
import json
import sys

import requests

nodes = sys.argv[1:]
context = {}


def ask(method, path, node=0, expect=200, headers=None, **body):
    """Old clients send the causal context of the last answer with every request, also with a GET."""
    global context
    url = f"http://{nodes[node % len(nodes)]}{path}"
    answer = requests.request(method, url, json={**body, "causal-context": context}, headers=headers, timeout=60)
    assert answer.status_code == expect, f"{method} {path}: {answer.status_code}, expected {expect}: {answer.text}"
    context = answer.json()["causal-context"]
    return answer


def events(last_id=None):
    """Watches the keys that begin with user/. Yields each event with the latest ID."""
    headers = {"Last-Event-ID": last_id} if last_id else {}
    url = f"http://{nodes[-1]}/kvs/watch?prefix=user/"
    with requests.get(url, headers=headers, stream=True, timeout=60) as answer:
        assert answer.status_code == 200, answer.text
        event = None
        for line in answer.iter_lines(chunk_size=1, decode_unicode=True):
            name, _, value = line.partition(": ")
            if name == "data":
                event = json.loads(value)
            elif name == "id":
                last_id = value
            elif event:
                yield event, last_id
                event = None


# The store of old: every node answers for all keys.
for number in range(20):
    answer = ask("PUT", f"/kvs/keys/key-{number}", number, expect=201, value=f"value {number}").json()
    assert answer["message"] == "Added successfully" and answer["replaced"] is False, answer
for number in range(20):
    assert ask("GET", f"/kvs/keys/key-{number}", number + 1).json()["value"] == f"value {number}"
assert ask("PUT", "/kvs/keys/key-0", value="new").json()["message"] == "Updated successfully"
assert ask("DELETE", "/kvs/keys/key-0").json()["message"] == "Deleted successfully"
assert ask("GET", "/kvs/keys/key-0", expect=404).json()["error"] == "Key does not exist"
shards = ask("GET", "/kvs/shards").json()["shards"]
assert sum(ask("GET", f"/kvs/shards/{shard}", shard).json()["key-count"] for shard in shards) == 19

# Compare-and-set: of two clients that read the same version, one wins.
ask("PUT", "/kvs/keys/counter", expect=201, headers={"If-None-Match": "*"}, value="1")
tag = ask("GET", "/kvs/keys/counter").headers["ETag"]
ask("PUT", "/kvs/keys/counter", 1, headers={"If-Match": tag}, value="2")
ask("PUT", "/kvs/keys/counter", 2, expect=412, headers={"If-Match": tag}, value="2")

# A watch sees every change once, in order, also after a pause and at another node.
watch = events()
event, _ = next(watch)
assert event == {"event": "watching"}, event
steps = [{"set": "user/ann", "value": "5"}, {"set": "user/bob", "value": "15"}]
done = ask("POST", "/kvs/transactions", **{"if": [{"key": "user/ann", "absent": True}], "then": steps}).json()
assert done["outcome"] == "done", done
seen = {}
while len(seen) < 2:
    event, last_id = next(watch)
    seen[event["key"]] = event["value"]
assert seen == {"user/ann": "5", "user/bob": "15"}, seen
watch.close()
ask("DELETE", "/kvs/keys/user%2Fann")
nodes.reverse()
event = next(event for event, _ in events(last_id) if event["event"] != "watching")
assert (event["event"], event["key"]) == ("deleted", "user/ann"), event

# The members change, and every key is still there.
members = nodes[:2]
done = ask("PUT", "/kvs/view-change", 2, **{"view": ",".join(members), "repl-factor": 1}).json()
assert done["message"] == "View change successful", done
assert [shard["address"] for shard in done["shards"]] == members, done
assert sum(shard["key-count"] for shard in done["shards"]) == 21, done
assert ask("GET", "/kvs/key-count", 2).json()["key-count"] == 0
assert ask("GET", "/kvs/keys/key-7", 2).json()["value"] == "value 7"
refused = ask("PUT", "/kvs/view-change", expect=409, view=f"{members[0]},127.0.0.1:1").json()
assert "127.0.0.1:1" in refused["error"], refused
