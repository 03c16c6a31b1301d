# Founds an encrypted cluster with one viewleader. All other servers join it with a token.

- name: Create the directory of the servers
  ansible.builtin.file: { path: /var/lib/ringleader, state: directory, mode: "0755" }

- name: Create the cluster's certificate authority
  ansible.builtin.command:
    cmd: dhtctl --identity-dir /var/lib/ringleader/identity cert init
    creates: /var/lib/ringleader/identity/authority.json

- name: Start the first viewleader
  ansible.builtin.include_tasks: server.yml
  vars: { server: viewleader }
