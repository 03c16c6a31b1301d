"""The programs of http.md in other languages, and a client that is generated from openapi.json."""

from pathlib import Path

from reader import ROOT

JOBS = 40

PYTHON_HOLDER = f"""
import time, ringleader
db = ringleader.Client()
for _ in range({JOBS}):
    with db.lock("jobs"):
        number = int(db.get("last-job") or 0) + 1
        time.sleep(0.05)
        db.transact(lambda tx: (tx.put("last-job", str(number)), tx.put(f"{{{{jobs}}}}/done/{{number}}", "python")))
"""

GENERATED_CLIENT = """
from generated import Client
from generated.api.default import get_key, get_lock, grant_lease, list_keys, put_key, release_lock, renew_lease, revoke_lease, take_lock, transact
from generated.models import GrantLeaseBody, PutKeyBody, TakeLockBody, TransactBody

at = {"client": Client("http://localhost:13800", raise_on_unexpected_status=True)}
lease = grant_lease.sync(body=GrantLeaseBody(ttl_ms=10_000), **at).lease
lock = take_lock.sync("a/b", body=TakeLockBody(lease=lease, value="here"), **at)
assert get_lock.sync("a/b", **at).value == "here" and renew_lease.sync(lease, **at).valid_ms > 9_000
put_key.sync("{g}/a b", body=PutKeyBody(value="1", fence=lock.fence, lease=lease), **at)
unchanged = {"unchanged": "{g}/", "cursor": list_keys.sync(prefix="{g}/", page="first", **at).cursor}
for _ in range(2):
    done = transact.sync(body=TransactBody.from_dict({"if": [unchanged], "then": [{"incr": "{g}/a b"}]}), idempotency_key="g", **at)
    assert done.outcome == "done" and done.results[0].value == "2", done
assert release_lock.sync("a/b", token=lock.token, **at).was_held and revoke_lease.sync(lease, **at).existed
assert get_key.sync_detailed("{g}/a b", **at).status_code == 404
"""


def check_generated_client(reader):
    Path("use_generated.py").write_text(GENERATED_CLIENT)
    generate = "openapi-python-client generate --path openapi.json --meta none --output-path generated --fail-on-warning"
    reader.type(f"curl -O localhost:13800/openapi.json; {generate}")
    reader.type("python3 use_generated.py")


def check_beside_python(reader):
    """Three workers count under one lock. The node that the others talk to is killed meanwhile."""
    Path("holder.py").write_text(PYTHON_HOLDER)
    total, programs = 3 * JOBS, ROOT / "docs/build/workers"
    reader.type(f"dhtctl playground\ngo build -o worker {programs}/worker.go")
    reader.type(f"timeout 120 ./worker go {JOBS} {total} > go.txt & go=$!")
    reader.type(f"timeout 120 node {programs}/worker.mjs js {JOBS} {total} > js.txt & js=$!")
    reader.type("timeout 120 python3 holder.py & python=$!")
    reader.until("dhtctl list '{jobs}/done/' | grep -c python | awk '$1 >= 3 { print \"begun\" }'", "begun")
    reader.type("pkill -9 -f 'storaged.*:1380[0]'")
    assert int(reader.type("dhtctl getr last-job")) < total - 10, "the node was killed too late"
    reader.type("wait $go; wait $js; wait $python")
    assert reader.type("dhtctl getr last-job") == str(total)
    jobs = sorted(" ".join(line.split()) for line in reader.type("dhtctl list '{jobs}/done/'").splitlines())
    assert [sum(job.endswith(name) for job in jobs) for name in ("go", "js", "python")] == [JOBS] * 3
    for follower in "go.txt", "js.txt":
        assert sorted(Path(follower).read_text().splitlines()) == jobs, follower
