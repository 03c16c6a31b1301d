# Upgrades one server of a running cluster. Others take over its work meanwhile, so they all have to be there.

- name: Upgrade {{ server }}
  block:
    - name: Wait until the cluster is whole
      ansible.builtin.include_tasks: wait.yml
    - name: Install it
      ansible.builtin.include_tasks: server.yml
    - name: Wait until the cluster is whole again
      ansible.builtin.include_tasks: wait.yml
      when: up_to_date.rc != 0
  rescue:
    - name: Look for the reason
      ansible.builtin.shell: dhtctl-as-server status; journalctl --unit {{ server }} --lines 20 --no-pager
      environment: { DHT_LEADERS: "{{ viewleaders }}" }
      register: reason
      changed_when: false
      failed_when: false
    - name: Show it
      ansible.builtin.debug: { var: reason.stdout_lines }
    - name: Stop
      ansible.builtin.fail:
        msg: >-
          The upgrade stopped at {{ server }} on {{ inventory_hostname }}, because the cluster is not whole. The hosts after
          it were not touched. Solve the problem above, or go back to the old programs if the protocol level has not risen,
          and run the playbook again.
