# ansible-playbook -i INVENTORY --forks 20 reboot.yml
- name: Reboot all hosts without a failed call
  hosts: all
  become: true
  gather_facts: false
  # A host that has its place must not wait for the others, since they wait for it.
  strategy: host_pinned
  tasks:
    - name: Wait until the cluster can spare the host, and callers have let go
      ansible.builtin.command: raftreg maint --enable --reason 'patch day' --wait 2h

    - name: Reboot, and wait for the agent
      ansible.builtin.reboot:
        test_command: raftreg maint

    - name: End maintenance, and wait until the services are healthy
      ansible.builtin.command: raftreg maint --disable --reason 'patch day' --wait 10m
