"""What each release has stored, and the check that all of it is still there."""

import json
import re
import shutil
import subprocess
import tarfile
import tempfile
import time
from pathlib import Path

import namespace
import tenant
from cluster import Cluster

# The first keys are in the stores when the servers crash, and the last ones only in their logs.
FIRST = {f"key-{number}": f"value {number}" for number in range(30)} | {"grüße/{tag}/a": "☃", "long": "0123456789" * 8000}
LAST = {"key-1": "overwritten", "after-a-restart": "yes"}
KEPT = {key: value for key, value in (FIRST | LAST).items() if key != "key-2"} | {"left": "1", "right": "2", "expiring": "soon"}
# For each kind of cluster: the flags of its playground, and its settings.
KINDS = {"sled": ([], {}), "redb": ([], {"DHT_ENGINE": "redb"}), "encrypted": (["--secure"], {})}
NAMESPACE_KEYS = ("scan", "--prefix", "_etcd/", "--keys-only")
# Below /usr, as Debian and as other systems install it.
LIBFAKETIME = ("lib/*/faketime/libfaketimeMT.so.1", "lib*/faketime/libfaketimeMT.so.1")


def playground(dhtctl, directory, kind, **variables):
    flags, settings = KINDS[kind]
    return Cluster(dhtctl, directory / kind, *flags, **settings, **variables)


def write(dhtctl, release, archive):
    kinds = KINDS if release >= (0, 2) else ["sled"]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for kind in kinds:
            with playground(dhtctl, directory, kind) as cluster:
                for pair in FIRST.items():
                    cluster.run("setr", *pair)
                cluster.run("setr", "expiring", "soon", "--ttl", "10d")
                cluster.run("lock_get", "held", "ann")
            with playground(dhtctl, directory, kind) as cluster:
                for pair in LAST.items():
                    cluster.run("setr", *pair)
                cluster.run("delr", "key-2")
                cluster.run("txn", "-", stdin="set left 1\nset right 2\n")
                if release >= (0, 4) and kind == "sled":
                    # Before the namespace, whose large values can't be compressed once they are encrypted.
                    (directory / "key").write_text("0123456789abcdef" * 4)
                    cluster.run("backup", directory / "sealed", "--key-file", directory / "key")
                if release >= (0, 3):
                    cluster.run("namespace", "create", namespace.NAME, "--quota", "50MiB", "--keep-revisions", "1000")
                    with namespace.front(dhtctl, cluster.variables):
                        seen = namespace.write(lambda cluster=cluster: "/checkpoint/" in cluster.run(*NAMESPACE_KEYS))
                    (directory / f"{kind}.namespace.json").write_text(json.dumps(seen))
                if release >= (0, 6) and kind == "redb":
                    cluster.run("cluster", "set", "group-size", "7")
                    (directory / "redb.group-size").write_text("7")
                if kind == "encrypted":
                    cluster.run("user", "add", "ann", "--allow", "read:app/")
                if release >= (0, 4) and kind == "sled":
                    tenant.write(cluster, directory / "tenant")
                    tenant.write_archive(cluster, directory)
                if release >= (0, 2) and kind == "sled":
                    cluster.run("backup", directory / "backup")
                    cluster.run("export", directory / "export.jsonl")
                cluster.crash()
        (directory / "time").write_text(f"{time.time():.0f}\n")
        # Paths and logs of the machine don't belong into the archive.
        for path in directory.glob("*/*.log"):
            path.unlink()
        # A mebibyte of random bytes, which the next archiver writes again.
        (directory / "archive/.reserve").unlink(missing_ok=True)
        with tarfile.open(archive, "w:xz") as tar:
            for path in sorted(directory.iterdir()):
                tar.add(path, path.name)


def ensure_whole(exported, what):
    lines = [json.loads(line) for line in exported.splitlines()]
    found = {line["key"]: line["value"] for line in lines if not line["key"].startswith("_etcd/{")}
    assert found == KEPT, f"{what}: these keys differ: {[key for key in found | KEPT if found.get(key) != KEPT.get(key)]}"
    assert [line["key"] for line in lines if "ttl_ms" in line] == ["expiring"], f"{what}: a TTL has changed"
    print(f"{what}: {len(found)} keys")


def ensure_namespace(cluster, record, has_history):
    if record.exists():
        namespaces = json.loads(cluster.run("namespace", "list", "--output", "json"))["namespaces"]
        [listed] = [it for it in namespaces if it["name"] == namespace.NAME]
        assert (listed["quota_bytes"], listed["keep_revisions"]) == (50 << 20, 1000), f"its settings have changed: {listed}"
        with namespace.front(cluster.dhtctl, cluster.variables):
            namespace.ensure_whole(json.loads(record.read_text()), has_history=has_history)


def an_hour_after(written_s):
    """Variables that set the wall clock back, because certificates and TTLs end."""
    # Don't ask the `faketime` command: it fails if a killed server had its process ID, and left a semaphore of that name.
    library = next((str(path) for pattern in LIBFAKETIME for path in Path("/usr").glob(pattern)), None)
    assert library, "libfaketime is missing: apt-get install faketime"
    return {"LD_PRELOAD": library, "FAKETIME": f"{written_s + 3600 - time.time():+.0f}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def switch_to_groups(cluster: Cluster) -> None:
    """A cluster from before groups has none, until its operator asks for them."""
    assert re.search(r"group-size +unlimited\b", cluster.run("cluster", "show")), "the upgrade has made groups"
    cluster.run("cluster", "set", "group-size", "auto")
    assert re.search(r"group-size +auto\b", cluster.run("cluster", "show")), "the switch has had no effect"
    assert all(cluster.run("getr", key, "--output", "raw").strip() == KEPT[key] for key in KEPT)


def check(dhtctl, archive):
    release = archive.parent.name
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        subprocess.run(["tar", "-xf", archive, "-C", directory, "--no-same-owner"], check=True)
        wall_clock = an_hour_after(int((directory / "time").read_text()))
        for kind in (kind for kind in KINDS if (directory / kind).exists()):
            stopped = playground(dhtctl, directory, kind, **wall_clock)
            nodes = [flag for node in (directory / kind).glob("s[0-9]") for flag in ("--from-dir", node)]
            ensure_whole(stopped.run("export", *nodes), f"{release}, {kind}, stopped")
            with stopped as cluster:
                cluster.until(": healthy", "status")
                ensure_whole(cluster.run("export"), f"{release}, {kind}")
                # An export would also find keys that are looked for in the wrong partition.
                assert all(cluster.run("getr", key, "--output", "raw").strip() == KEPT[key] for key in KEPT)
                assert "ann" in cluster.run("locks"), "a lock is gone"
                assert kind != "encrypted" or "ann" in cluster.run("user", "list"), "a user is gone"
                if (group_size := directory / f"{kind}.group-size").exists():
                    assert re.search(rf"group-size +{group_size.read_text()}\b", cluster.run("cluster", "show")), "the group size has changed"
                if release == "0.5":
                    switch_to_groups(cluster)
                cluster.run("setr", "key-1", "new")
                if kind == "encrypted":
                    cluster.run("user", "add", "anyone", "--allow", "read,write:_etcd/")
                ensure_namespace(cluster, directory / f"{kind}.namespace.json", has_history=True)
                if kind == "sled" and (directory / "archive").exists():
                    tenant.ensure_whole(cluster, directory / "tenant")
                    shutil.copytree(directory / "archive", directory / "continued/archive")
                    shutil.copy(directory / "archive.time", directory / "continued")
                    tenant.ensure_continued(cluster, directory / "continued")
        copies = [
            ("restore", directory / "backup"),
            ("restore", directory / "archive"),
            ("restore", directory / "sealed", "--key-file", directory / "key"),
            ("import", directory / "export.jsonl", "--namespaces"),
        ]
        for command, path, *flags in copies:
            if path.exists():
                with Cluster(dhtctl, directory / f"from-{path.name}") as cluster:
                    cluster.run(command, path, *flags)
                    ensure_whole(cluster.run("export"), f"{release}, {path.name}")
                    # That backup is older than the namespace, and only 0.3 exports namespaces unasked.
                    if path.name == "sealed" or (command == "import" and release != "0.3"):
                        continue
                    ensure_namespace(cluster, directory / "sled.namespace.json", has_history=False)
                    if command == "restore" and (directory / "tenant").exists():
                        tenant.ensure_whole(cluster, directory / "tenant")
