# Installs zraft on the hosts of the group `zraft`, and makes one cluster of them. Each needs a
# variable `address`, at which the others reach it. In a checkout:
#
#     scripts/wheel && ansible-playbook -i INVENTORY configs/deploy/ansible/zraft.yaml
#
# For classes of your own, set these variables of the group (docs/operate/systemd.md):
#
#     wheels: [bank-1.0-py3-none-any.whl]    # in dist/
#     objects: [bank:Account]
#
# Run it again after a change, or with another version. Nodes keep the code that they were started
# with, until `zraft cluster deploy`, or `zraft cluster restart --rolling` without classes.

- name: Install zraft
  hosts: zraft
  become: true
  vars:
    version: 0.16.0
    own_wheel: zraft-{{ version }}-py3-none-any.whl
    class_wheels: "{{ wheels | default([]) }}"
    # A directory for each set of wheels: a running process may still import modules of its own.
    names: "{{ ([own_wheel] + class_wheels) | map('regex_replace', '^([^-]+-[^-]+).*', '\\1') }}"
    directory: /opt/{{ names | join('-') }}
  tasks:
    - name: Make a user for the nodes
      ansible.builtin.user:
        name: zraft
        system: true
        home: /var/lib/zraft

    - name: Make a directory for these versions
      ansible.builtin.file:
        path: "{{ directory }}"
        state: directory
        mode: "0755"

    - name: Copy the wheels
      ansible.builtin.copy:
        src: ../../../dist/{{ item }}
        dest: "{{ directory }}/{{ item }}"
        mode: "0644"
      loop: "{{ [own_wheel] + class_wheels }}"

    - name: Make a virtual environment there
      ansible.builtin.command:
        cmd: python3.15 -m venv {{ directory }}
        creates: "{{ directory }}/bin/pip"

    # Ansible's own module for pip would need a further package on each host.
    - name: Install the wheels
      ansible.builtin.command:
        argv: "{{ [directory + '/bin/pip', 'install', own_wheel + '[web,etcd,sqlite,s3]'] + class_wheels }}"
        chdir: "{{ directory }}"
      register: installed
      changed_when: "'Successfully installed' in installed.stdout"

    - name: Read which classes this host runs, if any
      ansible.builtin.command: "{{ directory }}/bin/zraft config show --json"
      become_user: zraft
      register: shown
      changed_when: false

    # Nodes would fall back on the environment in which a class was added, so leave that one out.
    - name: Check that the new directory has them; if not, set `wheels`
      ansible.builtin.command: "{{ directory }}/bin/python -P -c 'import {{ item.split(':')[0] }}'"
      vars:
        machine: "{{ (shown.stdout | from_json).settings.machine }}"
      loop: "{{ [machine.name] + machine.objects.split() }}"
      environment:
        PYTHONPATH: "{{ machine.directory.split(':') | reject('search', 'site-packages$') | join(':') }}"
      become_user: zraft
      changed_when: false

    - name: Make this directory the current one
      ansible.builtin.file:
        src: "{{ directory | basename }}"
        dest: /opt/zraft
        state: link
      notify: Replace the supervisor

    - name: Install the service
      ansible.builtin.copy:
        src: ../zraft.service
        dest: /etc/systemd/system/zraft.service
        mode: "0644"
      notify: Replace the supervisor

    - name: Start the service, now and at boot
      ansible.builtin.systemd_service:
        name: zraft
        daemon_reload: true
        enabled: true
        state: started
      register: service

  handlers:
    - name: Replace the supervisor
      ansible.builtin.systemd_service:
        name: zraft
        state: reloaded
      when: service is not changed  # else it has just started

- name: Create the cluster
  hosts: zraft[0]
  become: true
  become_user: zraft
  tasks:
    - name: Have the first host create it, unless it exists
      ansible.builtin.command: >-
        /opt/zraft/bin/zraft cluster up --host {{ address }} --no-faults --json
        {% for name in objects | default([]) %} --object {{ name }}{% endfor %}
      register: up
      changed_when: (up.stdout | from_json).created or (up.stdout | from_json).changes | length > 0

    - name: Invite the others
      ansible.builtin.command: /opt/zraft/bin/zraft cluster invite --for 10m --json
      register: invitation
      changed_when: false
      no_log: true

- name: Join the cluster
  hosts: zraft[1:]
  serial: 1
  become: true
  become_user: zraft
  tasks:
    - name: Join, unless it has
      ansible.builtin.command:
        cmd: /opt/zraft/bin/zraft cluster join - --host {{ address }} --json
        # Not as an argument, which every user of the machine could read.
        stdin: "{{ (hostvars[groups.zraft[0]].invitation.stdout | from_json).join }}"
      register: joined
      changed_when: (joined.stdout | from_json).changed
      no_log: true
