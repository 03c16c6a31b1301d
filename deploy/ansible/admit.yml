# Gives a join token to each host of an encrypted cluster that has no certificate yet.

- name: Look for the certificate of this host
  ansible.builtin.stat: { path: /var/lib/ringleader/identity/host.json }
  register: host_certificate

- name: Create a join token
  ansible.builtin.command: dhtctl-as-server --leaders {{ first_viewleader }}:39000 token create --join --ttl 6h
  delegate_to: "{{ first_viewleader }}"
  throttle: 5
  register: join_token
  # A viewleader that has just started has no certificate yet.
  until: join_token.rc == 0
  retries: 10
  delay: 2
  no_log: true
  when: not host_certificate.stat.exists and stopped_servers | length > 0

- name: Hand it over
  ansible.builtin.copy: { dest: /etc/ringleader/join-token, content: "DHT_TOKEN={{ join_token.stdout }}\n", mode: "0600" }
  no_log: true
  when: join_token is not skipped
