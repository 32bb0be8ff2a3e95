"""Follows the pages of the book on hosts with systemd, with the commands as they stand there. Needs root.

Usage: play.py BUILT PATRONI [PART]
BUILT is the directory of the built programs, PATRONI the program of Patroni. Without a PART, all parts are played, and
each command of the pages for operators must then have run. With MATRIARCH_PACKAGE=FILE.deb, the hosts install that.
With MATRIARCH_BLESS=1, the outputs on the pages that are out of date are written again.
"""

import concurrent.futures
import doctest
import importlib
import json
import os
import pathlib
import subprocess
import sys

import book
import hosts
import outputs

# Each has its own hosts. Three run at a time.
PARTS = ["backups", "planned_work", "application", "repairs", "stores", "running_server", "debian_server", "tutorial"]
PARTS += ["from_patroni", "troubleshooting"]
# The chaos harness checks times, so it runs alone.
LAST_PART = "breaking"
# clusters/symptoms.rs, clusters/upgrade.rs, chaos/kubernetes and the part automation play the commands of these pages.
ELSEWHERE = [f"operate/{name}.md" for name in "symptoms major-upgrade os-upgrade containers kubernetes automation".split()]
ELSEWHERE += [f"operate/{name}.md" for name in ["sites", "shards"]]
PLAYED = "played: "
REASON = "reason: "


def play_part(name, built, patroni):
    machine = hosts.machine(book.SOURCE.parents[1], pathlib.Path(built), patroni)
    try:
        importlib.import_module(name).run(machine)
        assert not outputs.DIFFERENCES, "\n".join(outputs.DIFFERENCES)
    except BaseException as error:
        print(REASON + json.dumps(str(error)))
        for host in machine.hosts:
            print(f"\nthe log of {host.name}:\n" + host.run("journalctl -q -o cat -t matriarch -t patroni -n 30"))
        raise
    print(PLAYED + json.dumps([sorted(book.PLAYED), sorted(outputs.COMPARED)]))


def play_all():
    assert not doctest.testmod(outputs).failed
    logs = []

    def passes(name):
        command = [sys.executable, "-B", *sys.argv, name]
        ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        log, _, played = ended.stdout.partition(PLAYED)
        if ended.returncode:
            # The reasons come before all logs, because a report of CI has only the first lines.
            reasons = [line.removeprefix(REASON) for line in log.splitlines() if line.startswith(REASON)]
            print(f"{name}: FAILED", *reasons, flush=True)
            logs.append(f"\nthe output of {name}:\n{log}")
        commands, compared = json.loads(played or "[[], []]")
        book.PLAYED.update(commands)
        outputs.COMPARED.update(compared)
        return not ended.returncode

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        passed = list(pool.map(passes, PARTS))
    if not all([*passed, passes(LAST_PART)]):
        sys.exit("".join(logs))
    files = [*book.SOURCE.glob("operate/*.md"), *book.SOURCE.glob("concepts/*.md"), book.SOURCE / "tutorial.md"]
    pages = [book.Page(str(file.relative_to(book.SOURCE))) for file in sorted(files)]
    missing = [f"{page.name}: {command}" for page in pages if page.name not in ELSEWHERE for command in page.unplayed()]
    if missing:
        sys.exit("No part plays these commands. Add them to one:\n" + "\n".join(missing))
    # chaos/kubernetes compares the outputs of its page.
    shown = [output for page in pages if page.name != "operate/kubernetes.md" for output in page.outputs]
    unchecked = [output.name for output in shown if output.name not in outputs.COMPARED]
    if unchecked:
        sys.exit("No part compares these outputs. Run their commands with book.show:\n" + "\n".join(unchecked))
    print(f"{len(book.PLAYED)} different commands of {len(pages)} pages were played")
    print(f"{len(outputs.COMPARED)} outputs were compared")


match sys.argv[1:]:
    case [built, patroni, name]:
        play_part(name, built, patroni)
    case [_, _]:
        play_all()
    case _:
        sys.exit(__doc__)
