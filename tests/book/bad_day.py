"""Follows docs/operations.md through every failure, on an encrypted cluster. After each, all keys must be there."""

from machines import ALL, BOTH, Machines

KEYS = 500


def operations(reader):
    machines = Machines(reader)
    machines.create_cluster()
    reader.follow("dhtctl status")
    reader.type(f"dhtctl range_insert {KEYS}")
    for failure in FAILURES:
        print(f"\n== {failure.__name__}")
        failure(reader, machines)
        machines.wait_until_whole()
        reader.type(f"dhtctl range_search {KEYS}; dhtctl lock test -- dhtctl setr after {failure.__name__}")


def see(reader, text):
    reader.until("dhtctl status | sed '/^cluster/,$d'", reader.quote(text))


def confirm(reader, command, answer):
    """Answers the question of the next block with this command, on a terminal."""
    reader.type(f"echo '{answer}' | script -qec \"{reader.take(command)[0].strip()}\" /dev/null")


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
    confirm(reader, "--new-viewleader", "found a new group")
    machines.on(ALL, reader.take("storaged/credentials")[0])
    machines.on([1], f": > /etc/ringleader/join-token; systemctl start {BOTH}")
    machines.on([2, 3], "rm /var/lib/ringleader/identity/host.json")
    machines.admit([2, 3])
    reader.type("mv 1/etc/viewleader.toml.all 1/etc/viewleader.toml")


def addresses_changed(reader, machines):
    command = reader.take("--addresses-changed")[0].strip()
    for old, new in (("10.0.0.", "10.0.7."), ("10.0.7.", "10.0.0.")):
        machines.on(ALL, f"systemctl stop {BOTH}; sed -i s/{old}/{new}/g /etc/ringleader/*.toml")
        machines.on(ALL, f"ip address del {old}${{MACHINE##*/}}/32 dev lo; ip address add {new}${{MACHINE##*/}} dev lo")
        reader.type(f"export DHT_LEADERS=${{DHT_LEADERS//{old}/{new}}}")
        start = f"(flock 1; exec env -u DHT_IDENTITY_DIR {command}) >> $MACHINE/viewleader.log 2>&1 & echo $! > $MACHINE/viewleader.pid"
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
    reader.type("dhtctl import all.jsonl")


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


def restore_from_backup(reader, machines):
    reader.replacements["/backups/"] = "~/backups/"
    reader.type("dhtctl backup /backups/monday")
    token = "dhtctl lock test -- printenv DHT_LOCK_TOKEN"
    before = int(reader.type(token))
    machines.create_cluster()
    reader.follow("dhtctl restore")
    assert int(reader.type(token)) > before


def off_for_fifty_days(reader, machines):
    machines.on(ALL, f"systemctl stop {BOTH}")
    machines.let_days_pass(50)
    machines.on(ALL, f"systemctl start {BOTH}")
    # The operator's certificate is due. It must be renewed at the cluster that the command names.
    reader.until("env -u DHT_LEADERS dhtctl status --leaders 10.0.0.1:39000", "Everything is all right")
    reader.type("dhtctl cert show | grep -E 'user/admin +(89|90) days'")


def all_certificates_expired(reader, machines):
    machines.on(ALL, f"systemctl stop {BOTH}")
    machines.let_days_pass(200)
    machines.on(ALL, f"systemctl start {BOTH}")
    see(reader, "certificate expired")
    reader.follow("rescue")
    commands = reader.take("host.json")[0]
    machines.on(ALL, commands)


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
    restore_from_backup,
    off_for_fifty_days,
    all_certificates_expired,
]
