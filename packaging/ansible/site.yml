# ansible-playbook -i inventory.ini site.yml -e matriarch_package=FILE
- name: Install a matriarch cluster
  hosts: matriarch
  become: true
  # A host that does not answer may have the passwords of the cluster.
  any_errors_fatal: true
  roles: [matriarch]
