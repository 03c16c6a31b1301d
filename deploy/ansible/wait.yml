# Waits until all viewleaders answer and every replica is up to date. With three of each, any one server can then stop unnoticed.
# Gives up early if `server` crashes again and again.

- name: Wait until dhtctl status says that nothing is missing
  ansible.builtin.shell: |
    crashes=0
    for second in $(seq {{ wait_seconds | default(600) }}); do
        if dhtctl status --output json | grep --quiet '"whole": true'; then exit 0; fi
        systemctl is-active --quiet {{ server }} || crashes=$((crashes + 1))
        if [ $crashes -ge 10 ]; then exit 1; fi
        sleep 1
    done
    exit 1
  environment: { DHT_LEADERS: "{{ viewleaders }}" }
  changed_when: false
