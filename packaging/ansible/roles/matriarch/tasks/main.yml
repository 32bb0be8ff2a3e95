# No task restarts a daemon, or changes the data of a member.
- name: Install the packages
  ansible.builtin.import_tasks: install.yml

- name: Find the hosts that have a configuration
  ansible.builtin.stat: {path: "{{ matriarch_file }}"}
  delegate_to: "{{ item }}"
  loop: "{{ groups[matriarch_group] }}"
  run_once: true
  register: matriarch_files

- name: Configure a new member
  ansible.builtin.include_tasks: configure.yml
  when: inventory_hostname not in matriarch_configured and not ansible_check_mode

- name: Manage the settings of the cluster
  ansible.builtin.include_tasks: settings.yml
  when: matriarch_settings is not none and (inventory_hostname in matriarch_configured or not ansible_check_mode)

- name: Start the service
  ansible.builtin.systemd: {name: matriarch, enabled: true, state: started, no_block: true}
  when: inventory_hostname in matriarch_configured or not ansible_check_mode

- name: Wait until the member leads or streams
  ansible.builtin.uri: {url: "http://localhost:8008/readiness?lag=256MB", use_proxy: false}
  register: matriarch_ready
  until: matriarch_ready.status == 200
  retries: "{{ matriarch_ready_timeout | int // 3 }}"
  delay: 3

- name: Wait until the members use the settings
  ansible.builtin.command: matriarchctl settings-file wait /etc/matriarch/settings.yml --timeout {{ matriarch_ready_timeout | int }}
  when: matriarch_settings is not none and not ansible_check_mode
  run_once: true
  changed_when: false
