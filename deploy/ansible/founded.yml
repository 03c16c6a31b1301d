# Runs when the servers of a host have joined an encrypted cluster.

# The viewleaders have the authority in their data directories now.
- name: Delete the join token, and the first copy of the authority's key
  ansible.builtin.file: { path: "{{ item }}", state: absent }
  loop: [/etc/ringleader/join-token, /var/lib/ringleader/identity/authority.json]

# Otherwise the first viewleader would found a second cluster if it lost its data.
- name: Tell the viewleader to join the others from now on
  ansible.builtin.template:
    src: first-start.conf.j2
    dest: /etc/systemd/system/viewleader.service.d/first-start.conf
    mode: "0644"
  vars: { founds: false }
  register: first_start
  when: "'viewleader' in servers"

- name: Apply that
  ansible.builtin.systemd: { daemon_reload: true }
  when: first_start is changed
