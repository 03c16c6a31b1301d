# Finds out whether the cluster exists (`cluster_exists`), and whether it is without encryption (`is_plain`).
# A cluster that exists stays as it is: its clients would be cut off otherwise. Only a new one follows `insecure` in the inventory.

- name: Look for viewleaders that belong to a cluster
  ansible.builtin.shell: |
    settings=/etc/ringleader/viewleader.toml
    directory=$(sed -n 's/^data_dir = "\(.*\)"$/\1/p' $settings)
    directory=${directory:-/var/lib/ringleader/viewleader}
    if [ ! -e "$directory/member.json" ]; then
        echo none
    elif [ -e "$directory/credentials" ]; then
        grep --quiet '"accepts_plain": true' "$directory/credentials" && echo plain || echo encrypted
    elif grep --quiet '^insecure = true' $settings || [ ! -e /var/lib/ringleader/identity/host.json ]; then
        echo plain
    else
        echo joining
    fi
  loop: "{{ groups.viewleader }}"
  delegate_to: "{{ item }}"
  run_once: true
  ignore_unreachable: true
  register: members
  changed_when: false
  check_mode: false

- name: Decide whether connections are encrypted
  ansible.builtin.set_fact:
    cluster_exists: "{{ exists }}"
    is_plain: "{{ ('plain' in found and 'encrypted' not in found) if exists else is_asked_for }}"
    is_plain_by_choice: "{{ is_asked_for }}"
    # The viewleader that creates join tokens, and the authority of a new cluster.
    first_viewleader: "{{ answers | selectattr('stdout', 'eq', 'encrypted') | map(attribute='item') | first | default(groups.viewleader[0]) }}"
  vars:
    answers: "{{ members.results | selectattr('stdout', 'defined') | list }}"
    found: "{{ answers | map(attribute='stdout') | list }}"
    exists: "{{ found | reject('eq', 'none') | list | length > 0 }}"
    first: "{{ hostvars[groups.viewleader[0]] }}"
    is_asked_for: "{{ first.insecure | default(first.viewleader_settings.insecure) | default(false) | bool }}"
  run_once: true

- name: Check that a new cluster is meant
  ansible.builtin.assert:
    that: members.results | rejectattr('stdout', 'defined') | list | length == 0
    fail_msg: No viewleader that answers belongs to a cluster, but the others may. Start them, and run the playbook again.
    quiet: true
  run_once: true
  when: not cluster_exists

- name: Say that the cluster stays open
  ansible.builtin.debug:
    msg: >-
      This cluster is not encrypted, and stays so: anyone who reaches its ports can read and change everything.
      See "Encrypting a running cluster" in docs/operate/security.md, or put `insecure: true` into the inventory.
  run_once: true
  when: is_plain and not is_plain_by_choice
