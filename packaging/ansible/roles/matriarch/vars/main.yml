matriarch_file: /etc/matriarch/matriarch.yml
matriarch_own_address: "{{ matriarch_address | default(ansible_host) }}"
matriarch_members: >-
  {% for name in groups[matriarch_group] %}{{ name }}={{
  hostvars[name].matriarch_address | default(hostvars[name].ansible_host) | default(name) }}{{ '' if loop.last else ',' }}{% endfor %}
matriarch_generate: >-
  runuser -u postgres -- matriarch --generate-config --members {{ matriarch_members | quote }}
  --name {{ inventory_hostname | quote }} --scope {{ matriarch_scope | quote }} {{ matriarch_file }}
matriarch_configured: "{{ matriarch_files.results | selectattr('stat.exists') | map(attribute='item') | list }}"
# The host whose passwords the others get.
matriarch_source: "{{ (matriarch_configured + ansible_play_hosts) | first }}"
