"""Follows the pages of the book on hosts with systemd, with the commands as they stand there. Needs root.

Usage: play.py BUILT PATRONI [PART]
BUILT is the directory of the built programs, PATRONI the program of Patroni. Without a PART, all parts are played, and
each command of the pages for operators must then have run.
"""

import concurrent.futures
import importlib
import json
import pathlib
import subprocess
import sys

import book
import hosts

# Each has its own hosts. Two run at a time.
PARTS = ["backups", "planned_work", "repairs", "stores", "running_server", "tutorial"]
# Commands with these words are not played here.
LEFT_OUT = {
    "operate/install.md": {"cargo install": "it builds for minutes", "packaging/build": "see packaging/test"},
    "operate/moving-from-patroni.md": {"systemctl edit": "it is for a service with another KillMode"},
    "operate/symptoms.md": {"": "see clusters/symptoms.rs"},
    "operate/breaking.md": dict.fromkeys(
        ["-- run", "chaos run", "-- report", "canaries", "bench"], "it needs a machine of its own: see the jobs in .github/workflows"
    ),
}
PLAYED = "played: "


def play_part(name, built, patroni):
    machine = hosts.machine(book.SOURCE.parents[1], pathlib.Path(built), patroni)
    try:
        importlib.import_module(name).run(machine)
    except BaseException:
        for host in machine.hosts:
            print(f"\nthe log of {host.name}:\n" + host.run("journalctl -q -o cat -t matriarch -t patroni -n 30"))
        raise
    print(PLAYED + json.dumps(sorted(book.PLAYED)))


def play_all():
    def passes(name):
        command = [sys.executable, "-B", *sys.argv, name]
        ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        log, _, played = ended.stdout.partition(PLAYED)
        print(f"{name}: {'FAILED' if ended.returncode else 'ok'}\n{log if ended.returncode else ''}", flush=True)
        book.PLAYED.update(json.loads(played or "[]"))
        return not ended.returncode

    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        passed = list(pool.map(passes, PARTS))
    if not all(passed):
        sys.exit(1)
    files = [*book.SOURCE.glob("operate/*.md"), *book.SOURCE.glob("concepts/*.md"), book.SOURCE / "tutorial.md"]
    pages = [book.Page(str(file.relative_to(book.SOURCE))) for file in sorted(files)]
    missing = [
        f"{page.name}: {command}" for page in pages for command in page.unplayed()
        if not any(words in command for words in LEFT_OUT.get(page.name, []))
    ]
    if missing:
        sys.exit("No part plays these commands. Add them to one:\n" + "\n".join(missing))
    print(f"{len(book.PLAYED)} different commands of {len(pages)} pages were played")


match sys.argv[1:]:
    case [built, patroni, name]:
        play_part(name, built, patroni)
    case [_, _]:
        play_all()
    case _:
        sys.exit(__doc__)
