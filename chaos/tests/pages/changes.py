"""A change, its refusal, the way back, and access rules that move from the nodes' files into the cluster."""

import json

import yaml
from book import Page, play, show
from hosts import until
from steps import FILE, edit, sql

PAGE, RULES = Page("operate/settings.md"), Page("operate/access-rules.md")


def run(members):
    n1, n2, _ = members
    show(n1, PAGE.block("log_temp_files"), "Applied on n1, n2 and n3")
    show(n1, PAGE.block("-s work_mem"), "postgresql.parameters", fill={"matriarchctl": "! matriarchctl"})
    show(n2, PAGE.block("matriarchctl changes"), "log_temp_files")
    number = json.loads(n2.run("matriarchctl changes -f json"))["result"][-1]["number"]
    play(n2, PAGE.block("--before"), "Applied on", fill={"NUMBER": str(number)})
    assert all(sql(host, "show log_temp_files") == "-1" for host in members)

    def shared_rules():
        return yaml.safe_load(n1.run("matriarchctl show-config"))["postgresql"]["pg_hba"]

    rules = [*shared_rules(), "host all visitor 192.0.2.0/24 scram-sha-256"]
    for host in members:
        edit(host, {"postgresql": {"pg_hba": rules}})
        host.run("systemctl reload matriarch")
        is_last = host is members[-1]
        until("the report", lambda is_last=is_last: ("access rules" in " ".join(n1.run("matriarchctl list").split())) != is_last)
    for host in members:
        play(host, RULES.block("move-rules"), "settings of the cluster now")
        assert "pg_hba" not in yaml.safe_load(host.read(FILE))["postgresql"]
        assert sql(host, "select count(*) from pg_hba_file_rules where address = '192.0.2.0'") == "1"
    assert shared_rules() == rules

    n1.write("rules.yml", RULES.file("10.20.0.0/16"))
    play(n1, RULES.block("rules.yml"), "Applied on")
    assert all(sql(host, "select count(*) from pg_hba_file_rules where address = 'all'") == "0" for host in members)
