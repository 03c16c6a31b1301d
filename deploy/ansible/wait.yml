# Waits until all viewleaders answer and every replica is up to date. With three of each, any one server can then stop unnoticed.
# Gives up early if `server` crashes again and again.

- name: Wait until dhtctl status says that nothing is missing
  ansible.builtin.shell: |
    crashes=0
    for second in $(seq {{ wait_seconds | default(600) }}); do
        if dhtctl-as-server status --output json | grep --quiet '"whole": true'; then exit 0; fi
        process=$(systemctl show --value --property=MainPID {{ server }})
        if [ "$process" = 0 ] || [ "$process" != "${before:-$process}" ]; then crashes=$((crashes + 1)); fi
        before=$process
        if [ $crashes -ge 10 ]; then exit 1; fi
        sleep 1
    done
    exit 1
  environment: { DHT_LEADERS: "{{ viewleaders }}" }
  changed_when: false
