# Installs Ringleader on new hosts, and upgrades the others one after the other. README.md explains how to use it.

- name: Start the servers that don't run yet
  hosts: viewleader:storaged
  any_errors_fatal: true
  gather_facts: false
  vars: &vars
    # Where the programs are, on this machine.
    programs: "{{ playbook_dir }}/../../target/release"
    servers: "{{ ['viewleader', 'storaged'] | select('in', group_names) | list }}"
    viewleaders: "{{ groups.viewleader | map('regex_replace', '$', ':39000') | join(',') }}"
  tasks:
    - name: Install dhtctl
      ansible.builtin.copy: { src: "{{ item }}", dest: /usr/local/bin/, mode: "0755" }
      loop: ["{{ programs }}/dhtctl", dhtctl-as-server]

    - name: Create directories for settings
      ansible.builtin.file: { path: "{{ item }}", state: directory, mode: "0755" }
      loop: [/etc/ringleader, /etc/systemd/system/viewleader.service.d]

    - name: Keep the servers' ports free
      ansible.builtin.copy:
        dest: /etc/sysctl.d/60-ringleader.conf
        content: "net.ipv4.ip_local_reserved_ports = 38000,39000,39080\n"
        mode: "0644"
      register: ports

    - name: Apply that
      ansible.builtin.command: sysctl --load /etc/sysctl.d/60-ringleader.conf
      when: ports is changed

    - name: Look at the cluster
      ansible.builtin.import_tasks: encryption.yml

    # A viewleader's data directory remembers the cluster, so this counts only while the directory is empty.
    - name: Tell new viewleaders whether to found a cluster or to join one
      ansible.builtin.template:
        src: first-start.conf.j2
        dest: /etc/systemd/system/viewleader.service.d/first-start.conf
        force: "{{ not cluster_exists }}"
        mode: "0644"
      vars:
        founds: "{{ not cluster_exists and (is_plain or inventory_hostname == first_viewleader) }}"
      when: "'viewleader' in servers"

    - name: Found an encrypted cluster
      ansible.builtin.include_tasks: found.yml
      when: not cluster_exists and not is_plain and inventory_hostname == first_viewleader

    # One that crashes again and again is active after each start. So after a crash, the same process must stay for a while.
    - name: Look for servers that don't run
      ansible.builtin.shell: |
        show() { systemctl show --value --property=$1 {{ item }}; }
        process=$(show MainPID)
        systemctl is-active --quiet {{ item }} || exit 1
        [ "$(show NRestarts)" = 0 ] || sleep 10
        [ "$(show MainPID)" = "$process" ] && [ "$process" != 0 ]
      loop: "{{ servers }}"
      register: states
      changed_when: false
      failed_when: false
      check_mode: false

    - name: List them
      ansible.builtin.set_fact:
        stopped_servers: "{{ states.results | rejectattr('rc', 'eq', 0) | map(attribute='item') | list }}"

    - name: Admit new hosts
      ansible.builtin.include_tasks: admit.yml
      when: not is_plain

    - name: Install and start them
      ansible.builtin.include_tasks: server.yml
      loop: "{{ stopped_servers }}"
      loop_control: { loop_var: server }

- name: Upgrade the servers, one after the other
  hosts: viewleader:storaged
  serial: 1
  any_errors_fatal: true
  gather_facts: false
  vars: *vars
  tasks:
    - name: Upgrade each server of this host
      ansible.builtin.include_tasks: upgrade.yml
      loop: "{{ servers }}"
      loop_control: { loop_var: server }

    - name: Delete what only the first start has needed
      ansible.builtin.include_tasks: founded.yml
      when: not is_plain
