"""Makes one cluster with Ansible and one with cloud-init, and adds a host to each.

Needs MATRIARCH_PACKAGE, ansible-playbook, cloud-init and tofu, so it is played only by its name.
"""

import hashlib
import json
import pathlib
import secrets
import shutil
import subprocess

import hosts
from book import Page
from steps import healthy, sql, trust

PAGE = Page("operate/automation.md")
PACKAGE = "/usr/src/matriarch.deb"
SEED = "/var/lib/cloud/seed/nocloud-net"
# The hosts have Postgres already, and no network for the module that installs packages.
CLOUD_INIT = """{datasource_list: [NoCloud], network: {config: disabled},
    cloud_init_modules: [write_files], cloud_config_modules: [runcmd, scripts_user]}"""


def uninstall(members):
    for host in members:
        host.run("dpkg -P matriarch && rm -rf /etc/matriarch /var/lib/matriarch /var/lib/postgresql/*")


def ansible(machine, members):
    first = members[0]
    trust(first, members)
    shutil.copytree(machine.clone / "packaging/ansible", machine.shared / "ansible")
    first.run("cd /srv/backups/ansible; export ANSIBLE_PIPELINING=1")
    for count, unchanged in [(3, 0), (3, 3), (4, 3)]:
        if count == 4:
            first.run("echo n4 ansible_host=10.0.0.4 >>inventory.ini")
        printed = first.run(PAGE.block("ansible-playbook")[0].replace("FILE", PACKAGE) + " -v")
        assert printed.count("changed=0") == unchanged, printed
        assert first.read("/etc/matriarch/passwords/raft").strip() not in printed and "matriarch join" not in printed
        healthy(members[:count])
    first.run("mkdir group_vars; cat >group_vars/all.yml", PAGE.file("matriarch_settings"))
    for unchanged in [0, 4]:
        assert first.run(PAGE.block("ansible-playbook")[0].replace("FILE", PACKAGE)).count("changed=0") == unchanged
        assert all(sql(host, "show work_mem") == "8MB" for host in members)
    first.run("sed -i s/work_mem/wrk_mem/ group_vars/all.yml")
    assert "wrk_mem" in first.run("! " + PAGE.block("ansible-playbook")[0].replace("FILE", PACKAGE))
    assert all("wrk_mem" not in host.read("/etc/matriarch/settings.yml") for host in members)


def cloud_init(machine, members):
    module = shutil.copytree(machine.clone / "packaging/terraform", machine.dir / "terraform")
    package = {"url": f"file://{PACKAGE}", "sha256": hashlib.sha256(pathlib.Path(hosts.PACKAGE).read_bytes()).hexdigest()}
    passwords = {name: secrets.token_hex() + "#$%&:{" for name in ["superuser", "replication", "restapi", "raft"]}
    for old, new in [([], members[:3]), (members[:3], members[3:])]:
        addresses = {host.name: host.address for host in members[:3]}
        variables = {"members": addresses, "package": package, "passwords": passwords}
        if old:
            invitation = old[0].run("matriarchctl member add n4 10.0.0.4")
            variables["joins"] = {"n4": " ".join(invitation.split("matriarch join ")[1].split()[:2])}
        (module / "terraform.tfvars.json").write_text(json.dumps(variables))
        apply = "tofu apply -auto-approve >/dev/null && tofu output -json user_data"
        user_data = json.loads(subprocess.check_output(apply, shell=True, cwd=module, timeout=hosts.TIMEOUT))
        for host in new:
            host.run(f"mkdir -p {SEED} && echo instance-id: {host.name} >{SEED}/meta-data")
            host.write(f"{SEED}/user-data", user_data[host.name])
            host.write("/etc/cloud/cloud.cfg.d/test.cfg", CLOUD_INIT)
            host.run(f"cloud-init schema -c {SEED}/user-data; cloud-init init; cloud-init modules")
            host.run("test -f /etc/matriarch/matriarch.yml")
        healthy(old + new)
        hosts.until("new passwords", lambda: "change of the passwords done" in members[0].run("matriarchctl operation"))
    login = f"PGPASSWORD='{passwords['superuser']}' psql -h 10.0.0.1 -U postgres -c select"
    assert "authentication failed" in members[3].run(f"! {login}")


def run(machine):
    members = machine.boot(n1=1, n2=2, n3=3, n4=4)
    for tool in [ansible, cloud_init]:
        uninstall(members)
        tool(machine, members)
        print(f"{tool.__name__}: passed")
