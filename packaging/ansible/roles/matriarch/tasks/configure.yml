# Otherwise the first host with a server would decide which data the cluster gets.
- name: Check that no Postgres runs here
  ansible.builtin.wait_for:
    port: 5432
    state: stopped
    timeout: 2
    msg: "a server runs on port 5432: take it over as in Installing in the manual, or remove it if it is empty"

- name: Create the passwords and the first configuration
  ansible.builtin.command: {cmd: "{{ matriarch_generate }}", chdir: /, creates: "{{ matriarch_file }}"}
  when: inventory_hostname == matriarch_source

- name: Check whether the cluster was created with this host
  ansible.builtin.command: grep -qwF {{ (matriarch_own_address + ':2222') | quote }} {{ matriarch_file }}
  delegate_to: "{{ matriarch_source }}"
  register: matriarch_known
  changed_when: false
  failed_when: matriarch_known.rc > 1

- name: Configure one of the first members
  when: matriarch_known.rc == 0 and inventory_hostname != matriarch_source
  block:
    - name: Read the passwords
      ansible.builtin.shell: tar -cz -C /etc/matriarch passwords | base64
      delegate_to: "{{ matriarch_source }}"
      register: matriarch_secrets
      changed_when: false
      no_log: true
    - name: Write the passwords
      ansible.builtin.shell: {cmd: base64 -d | tar -xz -C /etc/matriarch, stdin: "{{ matriarch_secrets.stdout }}"}
      no_log: true
    - name: Write the configuration
      ansible.builtin.command: {cmd: "{{ matriarch_generate }}", chdir: /, creates: "{{ matriarch_file }}"}

- name: Add a member to the running cluster
  when: matriarch_known.rc == 1
  block:
    - name: Get a token
      ansible.builtin.command: matriarchctl member add {{ inventory_hostname | quote }} {{ matriarch_own_address | quote }}
      delegate_to: "{{ matriarch_source }}"
      register: matriarch_invitation
      no_log: true
    - name: Join
      ansible.builtin.command: matriarch join {{ matriarch_invitation.stdout.split()[3:5] | join(' ') }}
      no_log: true
  rescue:
    - name: Show the cause without the token
      ansible.builtin.fail: {msg: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg) }}"}
