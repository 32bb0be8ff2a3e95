- name: Copy the package
  ansible.builtin.copy: {src: "{{ matriarch_package }}", dest: /var/cache/, mode: "0644"}
  register: matriarch_copy

- name: Install on Debian
  when: ansible_facts.os_family == 'Debian'
  block:
    - name: Keep Debian from creating a cluster on port 5432
      ansible.builtin.lineinfile:
        path: /etc/postgresql-common/createcluster.d/matriarch.conf
        line: create_main_cluster = false
        create: true
        mode: "0644"
    - name: Look for Postgres
      ansible.builtin.command: dpkg-query --show --showformat '${db:Status-Status}\n' {{ matriarch_postgres_packages | join(' ') }}
      check_mode: false
      changed_when: false
      failed_when: false
      register: matriarch_postgres
    - name: Install Postgres
      ansible.builtin.apt: {name: "{{ matriarch_postgres_packages }}", update_cache: true}
      when: matriarch_postgres.rc != 0 or matriarch_postgres.stdout_lines | unique != ['installed']
    - name: Install matriarch
      ansible.builtin.apt: {deb: "/var/cache/{{ matriarch_package | basename }}"}
      when: not (ansible_check_mode and matriarch_copy.changed)

- name: Install on Red Hat
  when: ansible_facts.os_family == 'RedHat'
  block:
    - name: Install Postgres
      ansible.builtin.dnf: {name: "{{ matriarch_postgres_packages }}"}
    - name: Install matriarch
      ansible.builtin.dnf: {name: "/var/cache/{{ matriarch_package | basename }}", disable_gpg_check: true}
      when: not (ansible_check_mode and matriarch_copy.changed)
