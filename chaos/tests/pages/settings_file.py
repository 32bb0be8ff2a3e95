"""Settings and passwords that another program writes, with a new leader whose files are older."""

import time

from book import Page, play
from hosts import until
from steps import edit, healthy, sql

PAGE = Page("operate/settings.md")
FILE, SECRETS = "/etc/matriarch/settings.yml", "/run/secrets/matriarch"


def run(members):
    def everywhere(name, value):
        until(f"{name} = {value}", lambda: all(sql(host, f"show {name}") == value for host in members))

    def configure(*patches):
        for host in members:
            for patch in patches:
                edit(host, patch)
            play(host, PAGE.command("systemctl reload"))

    def listed():
        return " ".join(members[0].run("matriarchctl list").split())

    text = PAGE.file("max_connections: 120")
    for host in members:
        host.write(FILE, text)
        host.run(f"install -d -o postgres {SECRETS}; cp -p /etc/matriarch/passwords/replication {SECRETS}")
    configure(PAGE.file("settings_file"), PAGE.file("password_dir"))
    everywhere("max_connections", "120")
    until("the end of the restart", lambda: "done" in members[0].run("matriarchctl operation"))
    leader, late, _ = healthy(members)
    play(leader, PAGE.block("settings-file check"), "Applied on")
    assert "change it there" in leader.run("! matriarchctl edit-config --force -p work_mem=1MB")

    leader.write(FILE, text.replace("120", "130") + "databases: {maps: {extensions: [postgis]}}\n")
    until("the refusal", lambda: "postgis is not installed" in listed())
    assert "130" not in leader.run("matriarchctl show-config")

    sql(leader, "create role heir")
    leader.write(FILE, text + "databases: {postgres: {owner: heir}}\n")
    until("the refusal of another owner", lambda: "belongs to postgres, not to heir" in listed())
    sql(leader, "drop role heir")

    # Only the leader gets the update.
    leader.write(FILE, text.replace("    work_mem: 8MB\n", "    jit: off\n"))
    leader.write(f"{SECRETS}/replication", "given by the secret manager\n")
    everywhere("jit", "off")
    assert "work_mem" not in leader.run("matriarchctl show-config")
    has_password = lambda host: "given by" in host.read("/etc/matriarch/passwords/replication")
    until("the new password", lambda: all(map(has_password, members)) and "done" in leader.run("matriarchctl operation"))
    leader.run(f"matriarchctl switchover --candidate {late.name} --force")
    until("the report", lambda: "still has an earlier password" in listed())
    time.sleep(2)
    assert healthy(members)[0] is late and has_password(late) and sql(late, "show jit") == "off"
    configure({"matriarch": {"settings_file": None, "password_dir": None}})
