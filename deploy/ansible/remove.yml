# Moves all data off a host, stops its servers, and deletes their directories:
#
#     ansible-playbook remove.yml --limit 10.0.0.4

- name: Remove hosts from the cluster, one after the other
  hosts: viewleader:storaged
  serial: 1
  any_errors_fatal: true
  gather_facts: false
  vars:
    # The commands run on a viewleader that stays, with its certificate.
    other: "{{ groups.viewleader | reject('in', ansible_play_hosts_all) | first | default(groups.viewleader[0]) }}"
  environment:
    DHT_LEADERS: "{{ groups.viewleader | map('regex_replace', '$', ':39000') | join(',') }}"
  tasks:
    - name: Check that hosts are named
      ansible.builtin.assert:
        that: ansible_limit is defined
        fail_msg: "Say which host to remove: ansible-playbook remove.yml --limit HOST"

    - name: Install dhtctl-as-server
      ansible.builtin.copy: { src: dhtctl-as-server, dest: /usr/local/bin/, mode: "0755" }
      delegate_to: "{{ other }}"

    - name: Move its data to other storage nodes
      ansible.builtin.command: dhtctl-as-server rm_server {{ inventory_hostname }}:38000
      delegate_to: "{{ other }}"
      register: removal
      # 1: it was removed before.
      failed_when: removal.rc not in [0, 1]
      changed_when: removal.rc == 0
      when: "'storaged' in group_names"

    - name: List the viewleaders
      ansible.builtin.command: dhtctl-as-server leaders --output raw
      delegate_to: "{{ other }}"
      register: members
      changed_when: false

    - name: Remove its viewleader
      ansible.builtin.command: dhtctl-as-server leaders remove {{ inventory_hostname }}:39000
      delegate_to: "{{ other }}"
      when: inventory_hostname ~ ':39000' in members.stdout_lines

    - name: Stop its servers
      ansible.builtin.systemd: { name: "{{ item }}", state: stopped, enabled: false }
      loop: "{{ ['viewleader', 'storaged'] | select('in', group_names) | list }}"

    # The cluster doesn't accept the old directories again.
    - name: Delete their directories, so that the host can return as a new one
      ansible.builtin.file: { path: "{{ item }}", state: absent }
      loop:
        - /var/lib/ringleader
        - /var/lib/private/ringleader
        - /etc/systemd/system/viewleader.service.d
