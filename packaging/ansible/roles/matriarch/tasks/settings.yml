- name: Find out whether a daemon can test the settings
  ansible.builtin.uri: {url: "http://localhost:8008/health", use_proxy: false}
  register: matriarch_health
  failed_when: false
  check_mode: false

- name: Write the settings file
  ansible.builtin.copy:
    dest: /etc/matriarch/settings.yml
    content: "{{ matriarch_settings | to_nice_yaml }}"
    owner: postgres
    mode: "0600"
    validate: "{{ 'matriarchctl settings-file check %s' if matriarch_health.status == 200 else omit }}"

- name: Name it in the configuration
  ansible.builtin.lineinfile:
    path: "{{ matriarch_file }}"
    insertafter: "^matriarch:$"
    regexp: "^  settings_file:"
    line: "  settings_file: /etc/matriarch/settings.yml"
  register: matriarch_named

- name: Reload a running daemon
  ansible.builtin.shell: "! systemctl -q is-active matriarch || systemctl reload matriarch"
  when: matriarch_named is changed
