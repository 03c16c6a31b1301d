"""Follows docs/operate/operations.md through every failure, on an encrypted cluster with users and fronts. After each, all keys must be there."""

import re

from machines import ALL, BOTH, WITH_FRONT, Machines
from reader import blocks_of

KEYS = 500


def operations(reader):
    machines = Machines(reader)
    machines.create_cluster()
    machines.add_users()
    machines.use_fronts("", "start")
    reader.follow("dhtctl status")
    reader.type(f"dhtctl range_insert {KEYS}")
    last = "start"
    for failure in FAILURES:
        print(f"\n== {failure.__name__}")
        failure(reader, machines)
        machines.wait_until_whole()
        reader.type(f"dhtctl range_search {KEYS}; dhtctl lock test -- dhtctl setr after {failure.__name__}")
        machines.use_fronts(last, last := failure.__name__)


def block(reader, words):
    """The lines of a block that several recipes refer to."""
    if any(words in commands for commands, _ in reader.unread):
        reader.take(words)
    return next(commands for commands, _ in blocks_of(reader.page) if words in commands).splitlines(keepends=True)


def use_new_fingerprint(reader, machines, printed):
    fingerprint = re.search(r"\b[0-9a-f]{64}\b", printed)[0]
    own, *of_fronts = (line.replace("FINGERPRINT", fingerprint) for line in block(reader, "FINGERPRINT"))
    reader.type(own)
    machines.on(WITH_FRONT, "".join(of_fronts))


def join_again(reader, machines, numbers):
    create, *on_machine = block(reader, "host.json")
    reader.type(create.replace("--uses 2", f"--uses {len(numbers)}"))
    machines.on(numbers, "".join(on_machine))


def see(reader, text):
    reader.until("dhtctl status | sed '/^cluster/,$d'", reader.quote(text))


def confirm(reader, command, answer):
    """Answers the question of the next block with this command, on a terminal."""
    return reader.type(f"echo '{answer}' | script -qec \"{reader.take(command)[0].strip()}\" /dev/null")


def dead_node(reader, machines):
    machines.on([2], "systemctl kill storaged")
    see(reader, "is dead. Nothing is lost.")
    reader.type(f"dhtctl range_search {KEYS}")
    reader.type(reader.quote("dhtctl cluster set replace-after 2h"))
    reader.type(reader.quote("systemctl restart storaged"))


def full_disk(reader, machines):
    fill = "fallocate -l $(($(df --output=avail $MACHINE/disk | tail -n 1) - 350000))K $MACHINE/disk/junk"
    machines.on([2], fill)
    see(reader, "is nearly full. It takes no new values.")
    reader.type("dhtctl setr one-is-full yes")
    machines.on([3], fill)
    see(reader, "No new value can be written")
    # The primary learns of the second full disk later than `status` does: with the answer to its next heartbeat.
    reader.until("dhtctl setr two-are-full yes; echo exit code $?", "exit code 3")
    reader.type("dhtctl setr two-are-full yes", code=3)
    reader.type("dhtctl getr one-is-full; dhtctl delr one-is-full")
    machines.on([2, 3], "rm $MACHINE/disk/junk")


def disk_without_a_free_byte(reader, machines):
    machines.on([2], "cat /dev/zero > $MACHINE/disk/junk || true")
    reader.type(f"dhtctl range_insert {KEYS}; for turn in $(seq 30); do dhtctl lock test -- true; done")
    machines.on([2], "rm $MACHINE/disk/junk")


def partitions_without_a_majority(reader, machines):
    machines.on([2, 3], "systemctl kill storaged")
    see(reader, "are dead. Everything acknowledged is still on their disks.")
    reader.type("dhtctl getr 1 --timeout 2s", code=3)
    machines.on([3], "systemctl start storaged")
    reader.type(f"dhtctl range_search {KEYS}")
    machines.on([2], "systemctl start storaged")


def two_storage_disks_lost(reader, machines):
    lost = [machines.node_of(number) for number in (2, 3)]
    machines.on([2, 3], "systemctl kill storaged; rm -r /var/lib/ringleader/storaged")
    see(reader, "are dead. Everything acknowledged")
    confirm(reader, "dhtctl recover\n", "recover 16 partitions")
    reader.type(f"dhtctl range_search {KEYS}")
    for node in lost:
        reader.type(f"dhtctl node remove {node}")
    machines.on([2, 3], "systemctl start storaged")


def viewleaders_without_a_majority(reader, machines):
    machines.on([2, 3], "systemctl kill viewleader")
    see(reader, "The viewleaders have no majority")
    reader.type("dhtctl setr without-a-leader yes")
    machines.on([2, 3], "systemctl start viewleader")


def one_viewleader_disk_lost(reader, machines):
    machines.on([2], "systemctl kill viewleader; rm -r /var/lib/ringleader/viewleader")
    reader.follow("leaders remove 10.0.0.2")
    machines.on([2], "systemctl start viewleader")


def two_viewleader_disks_lost(reader, machines):
    machines.on([1, 2], "systemctl kill viewleader; rm -r /var/lib/ringleader/viewleader")
    machines.on([3], "systemctl stop viewleader")
    confirm(reader, "--last-viewleader", "continue alone")
    machines.on([3, 1, 2], "systemctl start viewleader")


def all_viewleader_disks_lost(reader, machines):
    machines.on(ALL, f"systemctl kill {BOTH}; rm -r /var/lib/ringleader/viewleader")
    machines.on(ALL, reader.take("--summarise")[0].replace("$(hostname)", "$MACHINE"))
    machines.on([1], "sed -i.all /^join/d 1/etc/viewleader.toml")
    printed = confirm(reader, "--new-viewleader", "found a new group")
    machines.on(ALL, reader.take("storaged/credentials")[0])
    machines.on([1], f": > /etc/ringleader/join-token; systemctl start {BOTH}")
    reader.until("dhtctl status", reader.quote("the cluster's authority was replaced"))
    reader.until("tail -n 1 1/ringleader-etcd.log", "authority was replaced")
    use_new_fingerprint(reader, machines, printed)
    join_again(reader, machines, [2, 3])
    machines.on([2, 3], "systemctl start viewleader")
    reader.type("mv 1/etc/viewleader.toml.all 1/etc/viewleader.toml")


def addresses_changed(reader, machines):
    command = reader.take("--addresses-changed")[0].strip()
    for old, new in (("10.0.0.", "10.0.7."), ("10.0.7.", "10.0.0.")):
        machines.on(ALL, f"systemctl stop {BOTH}; sed -i s/{old}/{new}/g /etc/ringleader/*.toml")
        machines.on(WITH_FRONT, f"sed -i s/{old}/{new}/g /etc/ringleader/etcd.env; systemctl restart ringleader-etcd")
        machines.on(ALL, f"ip address del {old}${{MACHINE##*/}}/32 dev lo; ip address add {new}${{MACHINE##*/}} dev lo")
        reader.type(f"export DHT_LEADERS=${{DHT_LEADERS//{old}/{new}}}")
        start = f"(flock 1; exec env -u DHT_TOKEN -u DHT_IDENTITY_DIR {command}) >> $MACHINE/viewleader.log 2>&1 & echo $! > $MACHINE/viewleader.pid"
        machines.on(ALL, f"{start}; systemctl start storaged")
        machines.wait_until_whole()
        reader.until(f"echo moved: $(dhtctl leaders | grep -cF {new})", "moved: 3")
        reader.type(f"dhtctl range_search {KEYS}")
    machines.on(ALL, "systemctl restart viewleader")


def nothing_runs(reader, machines):
    machines.on(ALL, f"systemctl kill {BOTH}")
    reader.replacements |= {f"/mnt/disk{number}": f"~/{number}/disk" for number in ALL}
    reader.follow("--from-dir")
    machines.create_cluster()
    reader.type("dhtctl import all.jsonl --namespaces")
    machines.add_users()


def space_of_deleted_keys(reader, machines):
    reader.replacements["compact n1"] = f"compact {machines.node_of(1)}"
    reader.follow("node compact", "compacted")


def machine_lost(reader, machines):
    reader.replacements["remove n3"] = f"remove {machines.node_of(3)}"
    machines.destroy([3])
    see(reader, "is dead")
    reader.follow("leaders remove 10.0.0.3")
    machines.admit([3])
    reader.until("dhtctl nodes | grep -c alive", "3")
    reader.follow("node remove", "Complete")


def new_authority(reader, machines):
    use_new_fingerprint(reader, machines, reader.type(reader.quote("dhtctl cert rotate")))


def directory_moved(reader, machines):
    machines.on([3], "mv /var/lib/ringleader/storaged /var/lib/ringleader/moved")
    see(reader, "is sick. Nothing is lost.")
    reader.type("mv /var/lib/ringleader/moved /var/lib/ringleader/storaged")


def all_fronts_lost(reader, machines):
    machines.on(WITH_FRONT, "systemctl kill ringleader-etcd")
    see(reader, "has lost all its fronts")
    machines.on(WITH_FRONT, "systemctl start ringleader-etcd")


def put_back_from_a_snapshot(reader, machines):
    machines.on([3], "systemctl stop storaged; cp -a /var/lib/ringleader/storaged snapshot; systemctl start storaged")
    machines.wait_until_whole()
    reader.type("systemctl stop storaged; mv /var/lib/ringleader/storaged newest; mv snapshot /var/lib/ringleader/storaged")
    reader.type("systemctl start storaged")
    reader.until("tail -n 1 3/storaged.log", reader.quote("is a stale copy"))
    reader.type("rm -r /var/lib/ringleader/storaged 3/storaged.pid; mv newest /var/lib/ringleader/storaged; systemctl start storaged")


def upgrade(reader, machines):
    for server in [*BOTH.split(), "ringleader-etcd"]:
        for number in WITH_FRONT if server == "ringleader-etcd" else ALL:
            machines.on([number], f"systemctl restart {server}")
            machines.wait_until_whole()
    reader.type(reader.quote("dhtctl verify"))


def some_keys_deleted(reader, machines):
    reader.replacements["/backups/"] = "~/backups/"
    reader.type("dhtctl setr app/lost 1; dhtctl backup /backups/monday; dhtctl delr --prefix app/")
    reader.follow("--prefix app/", "bring back")
    reader.type("dhtctl getr app/lost")


def restore_from_backup(reader, machines):
    reader.type("rm -r /backups/monday; dhtctl backup /backups/monday; OLD_TOKEN=$DHT_TOKEN")
    token = "dhtctl lock test -- printenv DHT_LOCK_TOKEN"
    before = int(reader.type(token))
    machines.create_cluster()
    printed = reader.follow("dhtctl restore")
    reader.type("export DHT_TOKEN=$OLD_TOKEN")
    use_new_fingerprint(reader, machines, printed)
    assert int(reader.type(token)) > before


def off_for_fifty_days(reader, machines):
    machines.on(ALL, f"systemctl stop {BOTH}")
    machines.let_days_pass(50)
    machines.on(WITH_FRONT, "systemctl restart ringleader-etcd")
    machines.on(ALL, f"systemctl start {BOTH}")
    # The operator's certificate is due. It must be renewed at the cluster that the command names.
    reader.until("env -u DHT_TOKEN -u DHT_LEADERS dhtctl status --leaders 10.0.0.1:39000", "Everything is all right")
    reader.type("dhtctl cert show | grep -E 'user/admin +(89|90) days'")


def all_certificates_expired(reader, machines):
    machines.on(ALL, f"systemctl stop {BOTH}")
    machines.let_days_pass(200)
    machines.on(WITH_FRONT, "systemctl stop ringleader-etcd; unset DHT_TOKEN")
    machines.on(ALL, f"systemctl start {BOTH}")
    see(reader, "certificate expired")
    reader.follow("rescue")
    join_again(reader, machines, ALL)
    machines.on(WITH_FRONT, "systemctl start ringleader-etcd")


FAILURES = [
    dead_node,
    full_disk,
    disk_without_a_free_byte,
    partitions_without_a_majority,
    two_storage_disks_lost,
    viewleaders_without_a_majority,
    one_viewleader_disk_lost,
    two_viewleader_disks_lost,
    all_viewleader_disks_lost,
    addresses_changed,
    nothing_runs,
    space_of_deleted_keys,
    machine_lost,
    new_authority,
    directory_moved,
    all_fronts_lost,
    put_back_from_a_snapshot,
    upgrade,
    some_keys_deleted,
    restore_from_backup,
    off_for_fifty_days,
    all_certificates_expired,
]
